#!/bin/bash
# An empty data directory is initialized, and gets the init scripts from a server that does not listen on TCP.
# From version 18 on, it refuses to start beside another version's data, or with a mount at the earlier path.
set -e
shopt -s nullglob
[[ $1 != -* ]] || set -- postgres "$@"
[[ $1 == postgres ]] || exec "$@"
if ((UID == 0)); then
    install -d -o postgres -g postgres -m 700 "$PGDATA"
    exec gosu postgres "$0" "$@"
fi
if [[ ! -s $PGDATA/PG_VERSION ]]; then
    if [[ $PGDATA == "/var/lib/postgresql/$PG_MAJOR/docker" ]]; then
        for other in /var/lib/postgresql{,/data,/*/docker}; do
            [[ ! -s $other/PG_VERSION ]] || { echo "Error: $other has another version's data" >&2; exit 1; }
        done
        ! grep -q ' /var/lib/postgresql/data ' /proc/self/mountinfo || { echo "Error: unused mount" >&2; exit 1; }
    fi
    export POSTGRES_USER=${POSTGRES_USER:-postgres}
    export POSTGRES_DB=${POSTGRES_DB:-$POSTGRES_USER}
    [[ -z $POSTGRES_PASSWORD_FILE ]] || POSTGRES_PASSWORD=$(<"$POSTGRES_PASSWORD_FILE")
    [[ $POSTGRES_HOST_AUTH_METHOD == trust ]] || : "${POSTGRES_PASSWORD:?}"
    initdb --auth=trust -U "$POSTGRES_USER" --pwfile=<(echo "${POSTGRES_PASSWORD:-unused}")
    echo "host all all all ${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}" >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    pg_ctl start -o "-c listen_addresses="
    [[ $POSTGRES_DB == postgres ]] || PGHOST= createdb -U "$POSTGRES_USER" "$POSTGRES_DB"
    for script in /docker-entrypoint-initdb.d/*; do
        case $script in
            *.sh) bash -e "$script" ;;
            *.sql | *.sql.gz) zcat -f "$script" | PGHOST= psql -v ON_ERROR_STOP=1 "$POSTGRES_DB" "$POSTGRES_USER" ;;
        esac
    done
    pg_ctl stop
fi
exec "$@"
