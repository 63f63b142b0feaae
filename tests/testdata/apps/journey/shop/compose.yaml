services:
  web:
    image: example/wiki:1
    restart: unless-stopped
    environment:
      DATABASE_URL: postgresql://postgres:secret@db/postgres?connect_timeout=3
    depends_on:
      db: {condition: service_healthy}
    networks: [web, default]
    labels:
      - traefik.enable=true
      - traefik.docker.network=web
      - traefik.http.routers.shop.rule=Host(`shop.example.com`)
      - traefik.http.routers.shop.tls.certresolver=acme
      - traefik.http.services.shop.loadbalancer.server.port=8000
  db:
    image: postgres:15
    restart: unless-stopped
    environment: {POSTGRES_PASSWORD: secret}
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, retries: 60}

volumes:
  data:

networks:
  web:
    external: true
