services:
  node-red:
    image: nodered/node-red:latest
    restart: unless-stopped
    ports:
      - "1880:1880"
    environment:
      - TZ=${TZ:-UTC}
    volumes:
      - flows:/data

volumes:
  flows:
