# A cluster of four nodes on one machine.
#
#   docker compose up -d
#   docker compose exec node1 cat /data/credentials.json
#   aws --endpoint-url http://localhost:9000 s3 mb s3://demo
#
# To choose the root keys and create buckets, set these in your shell or in a file `.env`:
#
#   FERROZONE_ROOT_USER=admin FERROZONE_ROOT_PASSWORD=a-long-password FERROZONE_BUCKETS=a,b
#
# The web console is at https://localhost:9003, and that of the second node at port 9013.
#
# The ports are published on this machine alone. For others, set FERROZONE_BIND to 0.0.0.0 or to one
# of the machine's addresses. S3 is then plain HTTP on that network until s3.certificate and s3.key
# are set on all nodes.
#
# If the service `init` fails, `docker compose logs init` says why.
# Read by docker-compose 1.29 and by docker compose v2.

x-node: &node
  image: ferrozone
  restart: unless-stopped
  environment:
    FERROZONE_PEERS: node1,node2,node3,node4
    FERROZONE_JOIN_FILE: /cluster/secret
    # A variable without a value is passed through only if it is set.
    FERROZONE_ROOT_USER:
    FERROZONE_ROOT_PASSWORD:
    FERROZONE_BUCKETS:
  depends_on:
    init: { condition: service_completed_successfully }

services:
  # Generates the secret by which the nodes join.
  init:
    image: ferrozone
    build: .
    entrypoint: ["sh", "-ec"]
    command:
      - |
        umask 077
        [ -s /cluster/secret ] || head -c 32 /dev/urandom | base64 > /cluster/secret
    volumes: [ "cluster:/cluster" ]

  node1:
    <<: *node
    command: server /data --advertise node1
    ports:
      - "${FERROZONE_BIND:-127.0.0.1}:9000:9000"
      - "${FERROZONE_BIND:-127.0.0.1}:9001:9001"
      - "${FERROZONE_BIND:-127.0.0.1}:9003:9003"
    volumes: [ "cluster:/cluster:ro", "node1:/data" ]
  node2:
    <<: *node
    # The console has the same port inside and outside, so that S3 leads browsers to the right one.
    command: server /data --advertise node2 --console-addr 0.0.0.0:9013
    ports:
      - "${FERROZONE_BIND:-127.0.0.1}:9010:9000"
      - "${FERROZONE_BIND:-127.0.0.1}:9011:9001"
      - "${FERROZONE_BIND:-127.0.0.1}:9013:9013"
    volumes: [ "cluster:/cluster:ro", "node2:/data" ]
  node3:
    <<: *node
    command: server /data --advertise node3
    volumes: [ "cluster:/cluster:ro", "node3:/data" ]
  node4:
    <<: *node
    command: server /data --advertise node4
    volumes: [ "cluster:/cluster:ro", "node4:/data" ]

volumes:
  cluster:
  node1:
  node2:
  node3:
  node4:
