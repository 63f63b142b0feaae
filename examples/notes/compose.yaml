services:
  web:
    build: .
    environment:
      TITLE: ${TITLE:-Notes}
      DATABASE_URL: postgresql://notes@db/notes?connect_timeout=3
      PGPASSWORD: secret://db_password
    healthcheck: {test: [HTTP, ":8000/healthz"], interval: 5s, start_period: 1m, start_interval: 1s}
    depends_on:
      db: {condition: service_healthy}
    deploy:
      replicas: 2
      resources: {limits: {memory: 256M}}
    x-swarmpy:
      routes: ["${SITE:?set it to your host name}:8000"]
      before_update:
        command: python migrate.py

  db:
    image: postgres:17
    environment:
      POSTGRES_USER: notes
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["data:/var/lib/postgresql/data"]
    init: true
    stop_grace_period: 1m
    healthcheck: {test: pg_isready -h 127.0.0.1 -U notes, interval: 10s, start_period: 10m, start_interval: 1s}
    x-swarmpy:
      backup: {mode: dump, schedule: "@hourly", keep: 30d}

volumes:
  data:

secrets:
  db_password:
    external: true
    name: ${COMPOSE_PROJECT_NAME}_db_password
