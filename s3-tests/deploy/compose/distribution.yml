# After distribution/distribution, tests/docker-compose-storage.yml.
# The health check names mc by its path, and anybody may write to the bucket.

services:
  minio:
    image: ferrozone:minio
    user: "0:0"
    command: server /data --console-address ":9001"
    environment:
      MINIO_ROOT_USER: distribution
      MINIO_ROOT_PASSWORD: password
    volumes: ["./miniodata/distribution:/data:Z"]
    ports: ["127.0.0.1::9000", "127.0.0.1::9001"]
    healthcheck:
      test: MC_HOST_local=http://$${MINIO_ROOT_USER}:$${MINIO_ROOT_PASSWORD}@localhost:9000 /usr/bin/mc ready local
      interval: 1s
      retries: 120

  init:
    image: ferrozone-test-mc
    depends_on:
      minio: { condition: service_healthy }
    entrypoint: >
      /bin/bash -c "
      /usr/bin/mc alias set minio http://minio:9000 distribution password &&
      (/usr/bin/mc stat minio/images-local || /usr/bin/mc mb minio/images-local) &&
      /usr/bin/mc anonymous set public minio/images-local
      "
