services:
  web:
    image: acme/guestbook
    container_name: blog
    restart: unless-stopped
    environment:
      DATABASE: /data/notes.db
      TRUSTED_PROXIES: 172.16.0.0/12
    volumes: [notes:/data]
    networks: [web]
    labels:
      - traefik.enable=true
      - traefik.docker.network=web
      - traefik.http.routers.blog.rule=Host(`blog.example.com`)
      - traefik.http.routers.blog.tls.certresolver=acme
      - traefik.http.services.blog.loadbalancer.server.port=8000

volumes:
  notes:

networks:
  web:
    external: true
