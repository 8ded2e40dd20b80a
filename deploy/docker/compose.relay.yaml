# Adds PostgreSQL and a relay to the cluster, to try docs/postgres.md:
#
#     docker compose -f deploy/docker/compose.yaml -f deploy/docker/compose.relay.yaml up --wait
#     psql postgres://postgres:sesame@127.0.0.1/shop -c "SELECT quorate.emit('SET', 'greeting', 'hello')"

x-relay: &relay
  # db1 builds it.
  image: quorate
  pull_policy: never
  environment:
    QUORATE_POSTGRES_URL: postgres://postgres:sesame@postgres:5432/shop
  # The image's check asks a node.
  healthcheck:
    disable: true

services:
  postgres:
    image: postgres:18
    command: ["postgres", "-c", "wal_level=logical", "-c", "max_slot_wal_keep_size=1GB"]
    restart: unless-stopped
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD: sesame
    healthcheck:
      # By TCP, since the temporary server that creates the database answers on the Unix socket.
      test: ["CMD", "pg_isready", "--host=127.0.0.1", "--username=postgres"]
      interval: 2s
      start_period: 60s
    ports: ["127.0.0.1:5432:5432"]
    volumes: ["postgres:/var/lib/postgresql"]
  relay-install:
    <<: *relay
    command: ["relay", "install", "--addr=db1:7001,db2:7001,db3:7001"]
    depends_on:
      postgres: {condition: service_healthy}
      db1: {condition: service_healthy}
      db2: {condition: service_healthy}
      db3: {condition: service_healthy}
  relay:
    <<: *relay
    command: ["relay", "--addr=db1:7001,db2:7001,db3:7001", "--metrics=0.0.0.0:7400"]
    restart: unless-stopped
    depends_on:
      relay-install: {condition: service_completed_successfully}
    ports: ["127.0.0.1:7400:7400"]

volumes:
  postgres:
