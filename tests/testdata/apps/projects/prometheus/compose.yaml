services:
  prometheus:
    image: prom/prometheus:latest
    container_name: prometheus
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --web.enable-remote-write-receiver
    ports:
      - "9090:9090"
    environment:
      TZ: ${TZ:-UTC}
    volumes:
      - ./prometheus:/etc/prometheus
      - metrics:/prometheus

volumes:
  metrics:
