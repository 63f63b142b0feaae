# PostgreSQL that can be restored to any second, with pgBackRest and an S3 bucket. See README.md.

x-postgres: &postgres
  build: .
  user: postgres
  init: true
  # The job reads the database's files and uses its socket. These shared volumes keep it on the database's node.
  volumes:
    - data:/var/lib/postgresql/data
    - socket:/var/run/postgresql

x-pgbackrest: &pgbackrest
  PGBACKREST_STANZA: main
  PGBACKREST_REPO1_S3_ENDPOINT: ${S3_ENDPOINT:?set it to the host name of your S3 server}
  PGBACKREST_REPO1_S3_BUCKET: ${S3_BUCKET:?set it to a bucket that exists}
  PGBACKREST_REPO1_S3_REGION: ${S3_REGION:-us-east-1}
  PGBACKREST_REPO1_S3_KEY: secret://pitr_s3_key
  PGBACKREST_REPO1_S3_KEY_SECRET: secret://pitr_s3_secret
  PGBACKREST_REPO1_CIPHER_PASS: secret://pitr_passphrase

services:
  db:
    <<: *postgres
    # A log segment is uploaded when it is full, or a minute after its first write. So a lost node loses a minute.
    command: [postgres, -c, archive_mode=on, -c, "archive_command=pgbackrest archive-push %p", -c, archive_timeout=60]
    environment:
      <<: *pgbackrest
      POSTGRES_PASSWORD_FILE: /run/secrets/pitr_db_password
    secrets: [pitr_db_password]
    stop_grace_period: 1m
    # Unlike pg_isready, this fails while a restored database is still replaying its log.
    healthcheck:
      test: psql -h /var/run/postgresql -Atc 'SELECT pg_is_in_recovery()' | grep -qx f && pg_isready -h 127.0.0.1
      interval: 10s
      start_period: 6h
      start_interval: 1s
    deploy:
      replicas: ${DB_REPLICAS:-1}

  backup:
    <<: *postgres
    command: [pitr-backup]
    environment: *pgbackrest
    deploy:
      mode: replicated-job
      restart_policy: {condition: on-failure, max_attempts: 3, delay: 1m}
    x-swarmpy:
      schedule: "0 3 * * *"

volumes:
  data:
  socket:

secrets:
  pitr_db_password: {external: true}
  pitr_passphrase: {external: true}
  pitr_s3_key: {external: true}
  pitr_s3_secret: {external: true}
