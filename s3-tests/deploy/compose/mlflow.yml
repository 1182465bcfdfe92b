# After mlflow/mlflow, examples/mlflow_artifacts/docker-compose.yml.
# The script looks for the bucket in a listing.

services:
  minio:
    image: ferrozone:minio
    command: server /data --console-address ":9001"
    environment:
      MINIO_ROOT_USER: user
      MINIO_ROOT_PASSWORD: password
    ports: ["127.0.0.1::9000", "127.0.0.1::9001"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:9000/minio/health/live"]
      interval: 1s
      retries: 120

  init:
    image: ferrozone-test-mc
    depends_on:
      minio: { condition: service_healthy }
    entrypoint: >
      bash -c "
      mc alias set minio http://minio:9000 user password &&
      if ! mc ls minio | grep --quiet bucket; then mc mb minio/bucket; fi
      "
