# After milvus-io/milvus, deployments/docker/standalone/docker-compose.yml.
# The command repeats the program's name, the variables are the old ones, and root owns the mount.

services:
  minio:
    image: ferrozone:minio
    command: minio server /minio_data
    environment:
      MINIO_ACCESS_KEY: minioadmin
      MINIO_SECRET_KEY: minioadmin
    volumes: ["./volumes/minio:/minio_data"]
    ports: ["127.0.0.1::9000"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:9000/minio/health/live"]
      interval: 1s
      retries: 120
