# The built-in dump of PostgreSQL. `main.sh` describes these functions.

programs="postgres pg_isready pg_dumpall psql"
trailer="-- PostgreSQL database cluster dump complete"

# The server's own file has its port and its socket, wherever they were set. PGHOST might name another server.
find_server() {
    unset PGHOST PGHOSTADDR PGSERVICE PGDATABASE
    if [ -r "${PGDATA:-}/postmaster.pid" ]; then
        PGPORT=$(sed -n 4p "$PGDATA/postmaster.pid")
        PGHOST=$(sed -n 5p "$PGDATA/postmaster.pid")
        export PGPORT PGHOST="${PGHOST:-127.0.0.1}"
    fi
}

# The server that initializes an empty volume listens only on its socket.
is_ready() {
    find_server
    pg_isready --host=127.0.0.1 --username=postgres
}

sql() { psql --no-psqlrc --no-password -qAt -v ON_ERROR_STOP=1 -v VERBOSITY=terse --dbname="${1:-postgres}"; }

log_in() {
    find_server
    PGUSER=$(setting POSTGRES_USER)
    PGPASSWORD=$(setting POSTGRES_PASSWORD PGPASSWORD)
    export PGUSER="${PGUSER:-postgres}" PGPASSWORD
    problem="cannot log in with POSTGRES_USER and POSTGRES_PASSWORD"
    libraries=$(say "SHOW shared_preload_libraries" | sql template1) || return
    closed=$(say "SELECT datname FROM pg_database WHERE NOT (datallowconn OR datistemplate)" | sql template1) || return
    problem="the built-in dump cannot restore TimescaleDB or Citus"
    case $libraries in *timescaledb* | *citus*) return 1 ;; esac
    problem="the dump would leave out database $closed, which has ALLOW_CONNECTIONS false"
    [ -z "$closed" ]
}

names() {
    sql template1 <<'END'
SELECT 'database ' || datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres' ORDER BY 1;
SELECT 'role ' || rolname FROM pg_roles WHERE rolname !~ '^pg_' ORDER BY 1;
END
}

dump() { pg_dumpall --no-password --clean --if-exists; }

prepare() {
    # This server has no standby to wait for, and must also fill the databases that are read-only by default.
    export PGOPTIONS="-c synchronous_commit=local -c default_transaction_read_only=off"
    # An extension's background worker, such as pg_cron's, stays connected to its database.
    force=$(say "SELECT 'WITH (FORCE)' WHERE current_setting('server_version_num')::int >= 130000" | sql) || return
    # A template, such as the one that the PostGIS image creates, cannot be dropped until it is an ordinary database.
    sql <<END
SELECT format('ALTER DATABASE %I IS_TEMPLATE false', datname), format('DROP DATABASE %I $force', datname)
FROM pg_database WHERE datname NOT IN ('postgres', 'template0', 'template1') \gexec
END
}

# The dump empties the search path. That breaks the indexes and materialized views whose functions rely on the default
# path, as those of the extension earthdistance do. The first expression leaves the tables' rows alone.
adapt_databases() {
    LC_ALL=C sed -e '/^COPY .* FROM stdin;$/,/^\\\.$/b' \
        -e "s/^\(SELECT pg_catalog.set_config('search_path', '\)', false);\$/\1public', false);/" \
        -e "s/^DROP DATABASE postgres;\$/DROP DATABASE postgres $force;/"
}

# The roles come before the first \connect. The image has created some of them already.
# Their passwords are set last, because each \connect logs in again. A copy does not set them at all.
statements() {
    passwords=
    while IFS= read -r line; do
        case $line in
            "DROP ROLE "*) continue ;;
            "CREATE ROLE "*) line="DO \$role\$ BEGIN $line EXCEPTION WHEN duplicate_object THEN END \$role\$;" ;;
            "SET client_encoding "*) passwords="$passwords $line" ;;
            "ALTER ROLE "*" WITH "*" PASSWORD '"*)
                passwords="$passwords $line"
                after=${line##*" PASSWORD '"}
                line=${line%" PASSWORD '"*}${after#*"'"}
                ;;
        esac
        say "$line"
        case $line in '\connect '*) break ;; esac
    done
    adapt_databases | copy_dump || return
    [ "$1" = copy ] || say "$passwords"
}
