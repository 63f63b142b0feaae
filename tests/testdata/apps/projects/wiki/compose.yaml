services:
  app:
    image: acme/wiki
    restart: unless-stopped
    ports:
      - "8007:8000"
    environment:
      DATABASE: /data/wiki.db
      TZ: ${TZ:-UTC}
    volumes:
      - pages:/data

volumes:
  pages:
