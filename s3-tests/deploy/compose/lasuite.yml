# After suitenumerique/docs, compose.yml.
# The server is not root and has no entry point. The bucket has versioning.

services:
  minio:
    image: ferrozone:minio
    user: "1000"
    entrypoint: ""
    command: minio server --console-address :9001 /data
    environment:
      MINIO_ROOT_USER: impress
      MINIO_ROOT_PASSWORD: password
    volumes: ["./data/media:/data"]
    ports: ["127.0.0.1::9000", "127.0.0.1::9001"]
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
      interval: 1s
      retries: 120

  init:
    image: ferrozone-test-mc
    depends_on:
      minio: { condition: service_healthy }
    entrypoint: >
      sh -c "
      /usr/bin/mc alias set impress http://minio:9000 impress password &&
      /usr/bin/mc mb --ignore-existing impress/impress-media-storage &&
      /usr/bin/mc version enable impress/impress-media-storage
      "
