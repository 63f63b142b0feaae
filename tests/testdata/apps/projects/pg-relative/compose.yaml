services:
  db:
    image: postgres:15
    restart: always
    ports:
      - "5436:5432"
    environment:
      POSTGRES_PASSWORD: secret
      TZ: ${TZ:-UTC}
    volumes:
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql
      - ./pgdata:/var/lib/postgresql/data
