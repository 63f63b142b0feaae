FROM postgres:17
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates pgbackrest && rm -rf /var/lib/apt/lists/*
COPY --chmod=755 pitr-backup pitr-restore /usr/local/bin/
COPY pgbackrest.conf /etc/pgbackrest/pgbackrest.conf
