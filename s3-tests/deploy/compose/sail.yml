# After laravel/sail, stubs/minio.stub.
# The volume lies below /data, and the console has an unusual port.

services:
  minio:
    image: ferrozone:minio
    command: minio server /data/minio --console-address ":8900"
    environment:
      MINIO_ROOT_USER: sail
      MINIO_ROOT_PASSWORD: password
    volumes: ["data:/data/minio"]
    ports: ["127.0.0.1::9000", "127.0.0.1::8900"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:9000/minio/health/live"]
      interval: 1s
      retries: 120

volumes:
  data:
