# After databricks/docker-spark-iceberg, docker-compose.yml.
# Buckets are host names. There is no health check, so the script waits by itself.

services:
  minio:
    image: ferrozone:minio
    command: ["server", "/data", "--console-address", ":9001"]
    environment:
      MINIO_ROOT_USER: admin
      MINIO_ROOT_PASSWORD: password
      MINIO_DOMAIN: minio
    networks:
      default: { aliases: [warehouse.minio] }
    ports: ["127.0.0.1::9000", "127.0.0.1::9001"]

  # The original ends with `tail -f /dev/null`.
  init:
    image: ferrozone-test-mc
    depends_on: [minio]
    entrypoint: >
      /bin/sh -c "
      until (/usr/bin/mc alias set minio http://minio:9000 admin password) do sleep 1; done;
      /usr/bin/mc rm -r --force minio/warehouse;
      /usr/bin/mc mb minio/warehouse;
      /usr/bin/mc anonymous set public minio/warehouse;
      "
