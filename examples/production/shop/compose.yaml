# A Django application with PostgreSQL, Redis, a background worker and a nightly job. See ../README.md.

x-app: &app
  image: ${SHOP_IMAGE:-shop:1}
  secrets: [db_login, django_key]
  environment:
    SHOP_HOST: ${SHOP_HOST:-shop.internal}

x-base: &base
  image: production-base:12

services:
  web:
    <<: *app
    command: gunicorn shop.wsgi --bind :8000 --threads 8 --preload --worker-tmp-dir /dev/shm
    volumes:
      # All replicas must see the same files, so this is a shared file system that is mounted on every node.
      - ${SHOP_UPLOADS:?set it to a directory that all nodes share}:/uploads
    # The check does not query the database: restarting the application would not bring the database back.
    healthcheck:
      test: [HTTP, ":8000/healthz"]
      interval: 5s
      timeout: 5s
      start_period: 1m
      start_interval: 1s
    depends_on:
      db: {condition: service_healthy}
    deploy:
      replicas: 3
      # With a writable directory, the default would be stop-first.
      update_config: {order: start-first}
    x-swarmpy:
      volume_affinity: none
      before_update:
        command: python3 manage.py migrate
      routes:
        - host: ${SHOP_HOST:-shop.internal}
          port: 8000
          tls: internal
          compress: true
          rate_limit: 100/s
          error_page: sorry.html
          response_headers: {X-Content-Type-Options: nosniff, Server: null}

  worker:
    <<: *app
    command: python3 manage.py work
    # New code starts only after web's migration has succeeded.
    depends_on: [web]

  nightly:
    <<: *app
    command: python3 manage.py requeue
    depends_on: [web]
    deploy:
      mode: replicated-job
    x-swarmpy:
      schedule: "0 3 * * *"
      timeout: 1h

  db:
    <<: *base
    user: postgres
    command: sh /start-postgres.sh
    environment:
      PGDATA: /var/lib/postgresql/data
      PGHOST: /tmp
    configs: [start-postgres.sh]
    # Not db_login: rotating a secret restarts the services that list it.
    secrets: [db_first_login]
    volumes:
      - db:/var/lib/postgresql
    # PostgreSQL's fast shutdown. After SIGTERM it would wait for its clients until it is killed.
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 10s
      timeout: 5s
      retries: 6
      start_period: 10m  # crash recovery must not be interrupted
      start_interval: 1s
    x-swarmpy:
      backup: {mode: dump, schedule: "0 2 * * *"}

  redis:
    <<: *base
    user: redis
    command: python3 /start_redis.py /var/lib/redis --protected-mode no
    configs: [start_redis.py]
    volumes:
      - redis:/var/lib/redis
    depends_on: [db]
    deploy:
      placement:
        # Next to the database, so that only one node's maintenance interrupts the shop.
        constraints: [service==db]
    x-swarmpy:
      backup: {schedule: "0 2 * * *"}

volumes:
  db:
  redis:

configs:
  sorry.html:
    file: sorry.html
  start-postgres.sh:
    file: start-postgres.sh
  start_redis.py:
    file: start_redis.py

secrets:
  db_first_login: {external: true, name: shop_db_first_login}
  db_login: {external: true, name: shop_db_login}
  django_key: {external: true, name: shop_django_key}
