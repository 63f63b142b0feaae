services:
  app:
    image: python:3
    restart: unless-stopped
    working_dir: /app
    command: gunicorn --bind :8000 --timeout 120 app:app
    ports:
      - "8005:8000"
    environment:
      TZ: ${TZ:-UTC}
    volumes:
      - .:/app
