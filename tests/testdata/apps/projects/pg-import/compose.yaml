services:
  db:
    image: postgres:15
    restart: always
    ports:
      - "5433:5432"
    environment:
      POSTGRES_PASSWORD: secret
      TZ: ${TZ:-UTC}
    volumes:
      - ./init.sql:/docker-entrypoint-initdb.d/init.sql
      - imported:/var/lib/postgresql/data
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -h localhost -U postgres"]
      interval: 10s
      timeout: 5s
      retries: 5

volumes:
  imported:
