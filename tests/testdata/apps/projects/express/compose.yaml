services:
  app:
    build: .
    restart: unless-stopped
    ports:
      - "3000:3000"
    environment:
      REDIS_URL: redis://redis
      TZ: ${TZ:-UTC}
    volumes:
      - .:/app
      - /app/node_modules
    depends_on:
      - redis
  redis:
    image: redis:7
