services:
  caddy:
    image: caddy:2
    restart: unless-stopped
    environment: {ACME_DIRECTORY: "${ACME_DIRECTORY:?}"}
    ports: ["80:80", "443:443", "443:443/udp"]
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile
      - ./ca.crt:/ca.crt:ro
      - data:/data
    networks: [web]

volumes:
  data:

networks:
  web:
    external: true
