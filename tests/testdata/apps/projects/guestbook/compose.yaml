services:
  app:
    image: acme/guestbook
    restart: unless-stopped
    ports:
      - "8006:8000"
    environment:
      TZ: ${TZ:-UTC}
