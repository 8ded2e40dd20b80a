# A cluster of three nodes on this machine, to try it: docker compose -f deploy/docker/compose.yaml up --wait
#
# Only this machine reaches the ports, so there are neither passwords nor TLS.
name: quorate

x-node: &node
  image: quorate
  # Only db1 builds the image. Several builds of one tag at the same time can fail.
  pull_policy: never
  restart: unless-stopped
  # Docker's own limit of 10 s may be too short for running commands.
  stop_grace_period: 30s

x-settings: &settings
  QUORATE_BOOTSTRAP: db1:7101,db2:7101,db3:7101
  # A node with an empty volume joins only nodes with this token.
  QUORATE_TOKEN: ${COMPOSE_PROJECT_NAME:-quorate}
  # Containers see each other and this machine's clients beyond loopback. Before you publish a port to the network, replace this by
  # QUORATE_REQUIREPASS.
  QUORATE_PROTECTED_MODE: "false"

services:
  db1:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    environment:
      <<: *settings
      QUORATE_NODE: "1"
      QUORATE_DATA_DIR: /var/lib/quorate/node-1
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7201:7201"]
    volumes: ["db1:/var/lib/quorate"]
  db2:
    <<: *node
    depends_on: [db1]
    environment:
      <<: *settings
      QUORATE_NODE: "2"
      QUORATE_DATA_DIR: /var/lib/quorate/node-2
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7202:7201"]
    volumes: ["db2:/var/lib/quorate"]
  db3:
    <<: *node
    depends_on: [db1]
    environment:
      <<: *settings
      QUORATE_NODE: "3"
      QUORATE_DATA_DIR: /var/lib/quorate/node-3
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7203:7201"]
    volumes: ["db3:/var/lib/quorate"]

volumes:
  db1:
  db2:
  db3:
