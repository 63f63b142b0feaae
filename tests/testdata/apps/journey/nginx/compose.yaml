services:
  nginx:
    image: nginx
    restart: unless-stopped
    ports: ["80:80", "443:443"]
    volumes:
      - ./sites.conf:/etc/nginx/conf.d/default.conf:ro
      - ./certificates:/etc/nginx/certificates:ro
    networks: [web]

networks:
  web:
    external: true
