services:
  db:
    build: .
    restart: always
    ports:
      - "5434:5432"
    environment:
      POSTGRES_PASSWORD: secret
      TZ: ${TZ:-UTC}
