x-app: &app
  image: acme/mailer
  restart: unless-stopped
  environment:
    BROKER_URL: amqp://guest:guest@rabbitmq
    TZ: ${TZ:-UTC}
  depends_on:
    - rabbitmq

services:
  web:
    <<: *app
    ports:
      - "8003:8000"
  worker:
    <<: *app
    command: celery -A app.celery worker --concurrency 1
  rabbitmq:
    image: rabbitmq:3
    restart: unless-stopped
    volumes:
      - rabbitmq_data:/var/lib/rabbitmq

volumes:
  rabbitmq_data:
