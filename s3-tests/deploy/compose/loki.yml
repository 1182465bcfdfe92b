# After grafana/loki, examples/getting-started/docker-compose.yaml.
# Directories stand for two buckets, and two variables have no effect here.

services:
  minio:
    image: ferrozone:minio
    entrypoint:
      - sh
      - -euc
      - mkdir -p /data/loki-data && mkdir -p /data/loki-ruler && minio server /data
    environment:
      MINIO_ACCESS_KEY: loki
      MINIO_SECRET_KEY: supersecret
      MINIO_PROMETHEUS_AUTH_TYPE: public
      MINIO_UPDATE: "off"
    volumes: ["./.data/minio:/data"]
    ports: ["127.0.0.1::9000"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:9000/minio/health/live"]
      interval: 1s
      retries: 120
