services:
  app:
    image: example/wiki:1
    ports: ["8010:8000"]
    environment:
      DATABASE_URL: postgresql://postgres:secret@db/postgres?connect_timeout=3
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 10s, start_period: 10m, start_interval: 1s}
    x-swarmpy:
      backup: {mode: dump}

volumes:
  data:
