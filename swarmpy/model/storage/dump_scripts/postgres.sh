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
    problem="the built-in dump cannot restore TimescaleDB or Citus"
    case $libraries in *timescaledb* | *citus*) return 1 ;; esac
}

names() {
    sql template1 <<'END'
SELECT 'database ' || datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres' ORDER BY 1;
SELECT 'role ' || rolname FROM pg_roles WHERE rolname !~ '^pg_' ORDER BY 1;
END
}

dump() { pg_dumpall --no-password --clean --if-exists; }

# A template, such as the one that the PostGIS image creates, cannot be dropped until it is an ordinary database.
prepare() {
    sql <<'END'
SELECT format('ALTER DATABASE %I IS_TEMPLATE false', datname), format('DROP DATABASE %I', datname)
FROM pg_database WHERE datname NOT IN ('postgres', 'template0', 'template1') \gexec
END
}

# Only the roles need changes, and they come before the first \connect. The image has created some of them already.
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
    copy_dump || return
    [ "$1" = copy ] || say "$passwords"
}
