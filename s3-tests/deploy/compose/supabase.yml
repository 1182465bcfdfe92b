# After supabase/supabase, docker/docker-compose.s3.yml.
# The flag comes before the directory, which root owns.

services:
  minio:
    image: ferrozone:minio
    command: server --console-address ":9001" /data
    environment:
      MINIO_ROOT_USER: supa-storage
      MINIO_ROOT_PASSWORD: secret1234
    volumes: ["./volumes/storage:/data:z"]
    ports: ["127.0.0.1::9000"]
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
      interval: 1s
      retries: 120

  init:
    image: ferrozone-test-mc
    depends_on:
      minio: { condition: service_healthy }
    entrypoint: >
      /bin/sh -ec "
      mc alias set supa-minio http://minio:9000 supa-storage secret1234 &&
      mc mb --ignore-existing supa-minio/stub
      "
