services:
  api:
    image: acme/catalog
    ports:
      - "8004:8000"
    environment:
      MONGO_URL: mongodb://db
      TZ: ${TZ:-UTC}
    depends_on:
      - db
  db:
    image: mongo:8
    volumes:
      - mongo_data:/data/db

volumes:
  mongo_data:
