# A cluster on one machine: three meta nodes (OM and SCM), four datanodes, two gateways.
#
#   docker compose up -d
#   docker compose exec gateway1 cat /cluster/nodes/gateway1/credentials.json
#   aws --endpoint-url http://localhost:9000 s3 mb s3://demo
#
# The web console is at http://localhost:9003, and that of the second gateway at port 9013.
#
# The ports are published on this machine alone. For others, set FERROZONE_BIND to 0.0.0.0 or to one
# of the machine's addresses. S3 is then plain HTTP on that network until the gateways'
# s3.certificate and s3.key are set.
#
# The first start writes configuration, certificates, cluster key and root credentials into the
# volume `cluster`. Read by docker-compose 1.29 and by docker compose v2.

x-node: &node
  image: ferrozone
  restart: unless-stopped
  environment: &environment
    # Inside a container the operators' port is reached from outside it.
    FERROZONE_ADMIN__ADDRESS: 0.0.0.0:9001
  depends_on:
    init: { condition: service_completed_successfully }

services:
  init:
    image: ferrozone
    build: .
    entrypoint: ["sh", "-c"]
    command:
      - >-
        test -e /cluster/nodes ||
        ferrozone cluster init --out /cluster/nodes --data-dir /data
        --hosts meta1,meta2,meta3
        --datanodes datanode1,datanode2,datanode3,datanode4
        --gateways gateway1,gateway2
    volumes: [ "cluster:/cluster" ]

  meta1:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/meta1/node.toml"]
    volumes: [ "cluster:/cluster", "meta1:/data" ]
  meta2:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/meta2/node.toml"]
    volumes: [ "cluster:/cluster", "meta2:/data" ]
  meta3:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/meta3/node.toml"]
    volumes: [ "cluster:/cluster", "meta3:/data" ]

  datanode1:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/datanode1/node.toml"]
    volumes: [ "cluster:/cluster", "datanode1:/data" ]
  datanode2:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/datanode2/node.toml"]
    volumes: [ "cluster:/cluster", "datanode2:/data" ]
  datanode3:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/datanode3/node.toml"]
    volumes: [ "cluster:/cluster", "datanode3:/data" ]
  datanode4:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/datanode4/node.toml"]
    volumes: [ "cluster:/cluster", "datanode4:/data" ]

  gateway1:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/gateway1/node.toml"]
    environment:
      <<: *environment
      FERROZONE_CONSOLE__ADDRESS: 0.0.0.0:9003
    ports:
      - "${FERROZONE_BIND:-127.0.0.1}:9000:9000"
      - "${FERROZONE_BIND:-127.0.0.1}:9001:9001"
      - "${FERROZONE_BIND:-127.0.0.1}:9003:9003"
    volumes: [ "cluster:/cluster", "gateway1:/data" ]
  gateway2:
    <<: *node
    command: ["server", "--config", "/cluster/nodes/gateway2/node.toml"]
    environment:
      <<: *environment
      # The same port inside and outside, so that S3 leads browsers to the right one.
      FERROZONE_CONSOLE__ADDRESS: 0.0.0.0:9013
    ports:
      - "${FERROZONE_BIND:-127.0.0.1}:9010:9000"
      - "${FERROZONE_BIND:-127.0.0.1}:9011:9001"
      - "${FERROZONE_BIND:-127.0.0.1}:9013:9013"
    volumes: [ "cluster:/cluster", "gateway2:/data" ]

volumes:
  cluster:
  meta1:
  meta2:
  meta3:
  datanode1:
  datanode2:
  datanode3:
  datanode4:
  gateway1:
  gateway2:
