services:
  traefik:
    image: traefik:v3
    restart: always
    command:
      - traefik
      - --global.checknewversion=false
      - --providers.docker.exposedbydefault=false
      - --entrypoints.web.address=:80
      - --entrypoints.websecure.address=:443
      - --certificatesresolvers.acme.acme.email=ops@example.com
      - --certificatesresolvers.acme.acme.caserver=${ACME_DIRECTORY:?}
      - --certificatesresolvers.acme.acme.storage=/letsencrypt/acme.json
      - --certificatesresolvers.acme.acme.httpchallenge.entrypoint=web
    environment: {LEGO_CA_CERTIFICATES: /ca.crt}
    ports: ["80:80", "443:443"]
    volumes:
      - ${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock:ro
      - ./ca.crt:/ca.crt:ro
      - letsencrypt:/letsencrypt
    networks: [web]

volumes:
  letsencrypt:

networks:
  web:
    external: true
