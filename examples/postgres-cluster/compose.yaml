# PostgreSQL that survives the loss of any one of three servers. Include this file, and connect to db:5432.
# Do not edit this directory: README.md lists the settings.

services:
  db:
    extends: {file: common.yaml, service: db}
    build:
      context: .
      args: {POSTGRES_IMAGE: "${POSTGRES_IMAGE:-postgres:17}"}
    hostname: db-{{.Task.Slot}}
    environment:
      MEMBERS_NETWORK: "{{.Service.Name}}-members"
      POSTGRES_IMAGE: ${POSTGRES_IMAGE:-postgres:17}
    networks: [default, db-members]
    volumes:
      - db-{{.Task.Slot}}:/var/lib/postgresql/data
    # It tests only that Patroni does not hang, so that a failover restarts no member.
    healthcheck: {test: [HTTP, ":8009/alive"], interval: 10s, timeout: 10s, retries: 6, start_period: 1m}
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      update_config: {parallelism: "${POSTGRES_UPDATE_PARALLELISM:-1}"} # 0 is for a new major version
    x-swarmpy:
      readiness: {test: [HTTP, ":8009/ready"], interval: 2s, timeout: 5s}
      primary: {test: [HTTP, ":8008/primary"]}
      if_too_few_nodes: include single.yaml instead of compose.yaml, for one PostgreSQL without failover

networks:
  # etcd has no passwords, so it listens only on this network, which no other service may join.
  db-members: {internal: true}

secrets:
  db_password:
    external: true
    name: ${COMPOSE_PROJECT_NAME}_db_password
