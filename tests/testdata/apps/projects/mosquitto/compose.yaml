services:
  mosquitto:
    image: eclipse-mosquitto:2
    restart: unless-stopped
    command: >
      sh -c "mosquitto_passwd -b -c /mosquitto/config/passwords sensor secret
      && exec mosquitto -c /mosquitto/config/mosquitto.conf"
    ports:
      - "1883:1883"
    environment:
      TZ: ${TZ:-UTC}
    volumes:
      - ./config:/mosquitto/config
      - messages:/mosquitto/data

volumes:
  messages:
