# One PostgreSQL with the settings of compose.yaml, for staging, previews, and swarms with fewer than three nodes.

services:
  db:
    extends: {file: common.yaml, service: db}
    image: ${POSTGRES_IMAGE:-postgres:17}
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --dbname=postgres, "--username=${POSTGRES_USER:-postgres}"]
      interval: 10s
      start_period: 10m
      start_interval: 1s

volumes:
  db:

secrets:
  db_password:
    external: true
    name: ${COMPOSE_PROJECT_NAME}_db_password
