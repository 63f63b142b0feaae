#!/bin/bash
# Initializes an empty data directory, and runs the init scripts on a server that does not listen on TCP.
set -e
shopt -s nullglob
if ((UID == 0)); then
    install -d -o postgres -g postgres -m 700 "$PGDATA"
    exec gosu postgres "$0" "$@"
fi
[[ ! -s $PGDATA/PG_VERSION ]] || exit 0
export POSTGRES_USER=${POSTGRES_USER:-postgres}
export POSTGRES_DB=${POSTGRES_DB:-$POSTGRES_USER}
initdb --auth=trust -U "$POSTGRES_USER" --pwfile="$POSTGRES_PASSWORD_FILE"
echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
pg_ctl start -o "${*:2} -c listen_addresses="
[[ $POSTGRES_DB == postgres ]] || createdb -U "$POSTGRES_USER" "$POSTGRES_DB"
for script in /docker-entrypoint-initdb.d/*; do
    case $script in
        *.sh) bash -e "$script" ;;
        *.sql) psql -v ON_ERROR_STOP=1 -f "$script" "$POSTGRES_DB" "$POSTGRES_USER" ;;
    esac
done
pg_ctl stop
