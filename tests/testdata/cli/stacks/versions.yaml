services:
  web:
    image: web:${WEB}
    ports: ["8080:80"]
    depends_on: {api: {condition: service_healthy}}
  api:
    image: api:${API}
    expose: [8000]
