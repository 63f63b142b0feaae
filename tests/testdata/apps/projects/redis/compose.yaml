services:
  redis:
    image: redis:8
    restart: always
    command: redis-server --appendonly yes
    ports:
      - "6379:6379"
    environment:
      - TZ=${TZ:-UTC}
