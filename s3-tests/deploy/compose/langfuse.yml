# After langfuse/langfuse, docker-compose.dev.yml.
# A directory stands for the bucket.

services:
  minio:
    image: ferrozone:minio
    entrypoint: sh
    command: -c 'mkdir -p /data/langfuse && minio server --address ":9000" --console-address ":9001" /data'
    environment:
      MINIO_ROOT_USER: minio
      MINIO_ROOT_PASSWORD: miniosecret
    volumes: ["data:/data"]
    ports: ["127.0.0.1::9000", "127.0.0.1::9001"]
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
      interval: 1s
      retries: 120

volumes:
  data:
