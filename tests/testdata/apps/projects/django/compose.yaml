services:
  nginx:
    image: nginx
    restart: unless-stopped
    ports:
      - "8002:80"
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - media:/srv/media:ro
    depends_on:
      - web
  web:
    build: ./app
    restart: unless-stopped
    environment:
      DB_HOST: db
      TZ: ${TZ:-UTC}
    volumes:
      - media:/app/media
    depends_on:
      migrate:
        condition: service_completed_successfully
  migrate:
    build: ./app
    command: python -m django migrate --run-syncdb
    environment:
      DB_HOST: db
    depends_on:
      db:
        condition: service_healthy
  db:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: secret
    volumes:
      - postgres_data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready -h localhost -U postgres
      interval: 5s
      retries: 30

volumes:
  media:
  postgres_data:
