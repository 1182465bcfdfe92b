# After formbricks/formbricks, the file that docker/formbricks.sh writes.
# The script makes a user with a policy. The original ignores failures, and this one does not.

services:
  minio:
    image: ferrozone:minio
    command: server /data
    environment:
      MINIO_ROOT_USER: formbricks-root
      MINIO_ROOT_PASSWORD: root-password
    volumes: ["data:/data"]
    ports: ["127.0.0.1::9000"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:9000/minio/health/live"]
      interval: 1s
      retries: 120

  init:
    image: ferrozone-test-mc
    depends_on:
      minio: { condition: service_healthy }
    entrypoint:
      - /bin/sh
      - -ec
      - |
        mc alias set minio http://minio:9000 formbricks-root root-password
        mc mb minio/uploads --ignore-existing
        echo '{"Version": "2012-10-17", "Statement": [
          {"Effect": "Allow", "Action": ["s3:DeleteObject", "s3:GetObject", "s3:PutObject"],
           "Resource": ["arn:aws:s3:::uploads/*"]},
          {"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::uploads"]}
        ]}' > /tmp/policy.json
        if ! mc admin policy info minio uploads-policy >/dev/null 2>&1; then
          mc admin policy create minio uploads-policy /tmp/policy.json
        fi
        if ! mc admin user info minio service >/dev/null 2>&1; then
          mc admin user add minio service service-password
        fi
        mc admin policy attach minio uploads-policy --user service

volumes:
  data:
