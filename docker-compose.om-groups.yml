# Adds three nodes with a second OM group to the cluster of docker-compose.yml.
#
#   export COMPOSE_FILE=docker-compose.yml:docker-compose.om-groups.yml
#   docker compose up -d
#   docker compose exec node1 ferrozone admin om-group list
#
# Clients use the same ports and keys, and new buckets go to the two groups in turn. A group is
# never removed, so these volumes need both files from now on.

x-node: &node
  image: ferrozone
  restart: unless-stopped
  environment:
    FERROZONE_PEERS: node1,node2,node3,node4
    FERROZONE_JOIN_FILE: /cluster/secret
    # Group 0 would take nodes with the roles om and scm for itself.
    FERROZONE_NODE__ROLES: '["datanode", "admin"]'
  depends_on:
    init: { condition: service_completed_successfully }

services:
  node5:
    <<: *node
    command: server /data --advertise node5
    volumes: [ "cluster:/cluster:ro", "node5:/data" ]
  node6:
    <<: *node
    command: server /data --advertise node6
    volumes: [ "cluster:/cluster:ro", "node6:/data" ]
  node7:
    <<: *node
    command: server /data --advertise node7
    volumes: [ "cluster:/cluster:ro", "node7:/data" ]

  # Adds group 1 unless it exists, as an operator on node5 would.
  add-group:
    image: ferrozone
    restart: on-failure
    network_mode: service:node5
    environment:
      FERROZONE_DATA_DIR: /data
    entrypoint: ["sh", "-ec"]
    command:
      - |
        groups=$$(ferrozone admin om-group list --json)
        echo "$$groups" | grep -q '"id":1,' \
          || ferrozone admin om-group add --nodes node5,node6,node7
    volumes: [ "node5:/data:ro" ]
    depends_on:
      node5: { condition: service_healthy }
      node6: { condition: service_healthy }
      node7: { condition: service_healthy }

volumes:
  node5:
  node6:
  node7:
