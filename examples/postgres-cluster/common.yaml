# The settings that compose.yaml and single.yaml share.

services:
  db:
    environment:
      POSTGRES_USER: ${POSTGRES_USER:-postgres}
      POSTGRES_DB: ${POSTGRES_DB:-${POSTGRES_USER:-postgres}}
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
      PGDATA: /var/lib/postgresql/data/pgdata
    secrets: [db_password]
    # The image's VOLUME is this directory from version 18 on. Without a mount there, it would get a second volume.
    tmpfs: [/var/lib/postgresql]
    init: true
    stop_grace_period: 2m
    x-swarmpy:
      backup:
        mode: dump
        schedule: ${POSTGRES_BACKUP_SCHEDULE:-@hourly}
        keep: ${POSTGRES_BACKUP_KEEP:-30d}
