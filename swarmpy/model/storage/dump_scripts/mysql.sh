# The built-in dump of MySQL and MariaDB. `main.sh` describes these functions.

# MariaDB 11 has none of MySQL's program names.
if command -v mariadbd >/dev/null; then
    server=mariadbd client=mariadb admin=mariadb-admin dumper=mariadb-dump
    quiet=--loose-skip-print-query-on-error # the rows of a failed statement do not belong in an alert
else
    server=mysqld client=mysql admin=mysqladmin dumper=mysqldump quiet=
fi
programs="$server $client $admin $dumper"
trailer="-- Dump completed"
connection="--host=localhost --protocol=socket --default-character-set=utf8mb4 --max-allowed-packet=1G"
own_databases="information_schema.schemata
    WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
    AND schema_name NOT LIKE '#mysql50#%'"

# The server that initializes an empty volume has no network. The ping needs no password, and the query no port.
is_ready() {
    $admin --host=127.0.0.1 --protocol=tcp ping || { log_in && [ "$(query "SELECT @@skip_networking")" = 0 ]; }
}

sql() { $client $connection $quiet --user="$user" --binary-mode --batch --raw --skip-column-names; }

query() { say "$1" | sql; }

log_in() {
    user=root
    MYSQL_PWD=$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD)
    export MYSQL_PWD
    problem="cannot log in as root with MARIADB_ROOT_PASSWORD or MYSQL_ROOT_PASSWORD"
    unknown=$(setting MARIADB_RANDOM_ROOT_PASSWORD MYSQL_RANDOM_ROOT_PASSWORD MARIADB_ROOT_PASSWORD_HASH)
    if [ -z "$unknown" ]; then
        query "DO 0"
    else
        query "DO 0" 2>/dev/null || log_in_as_application
    fi
}

# Nothing has a random root password. The application's user will do if it sees every database that is on the disk.
log_in_as_application() {
    user=$(setting MARIADB_USER MYSQL_USER)
    MYSQL_PWD=$(setting MARIADB_PASSWORD MYSQL_PASSWORD)
    problem="root's password is unknown, and MARIADB_USER or MYSQL_USER cannot read every database"
    [ -n "$user" ] && directory=$(query "SELECT @@datadir") && [ -r "$directory" ] || return
    count=0
    for path in "$directory"/*/; do
        case $path in */mysql/ | */sys/ | */performance_schema/ | */lost+found/ | */\#*/) continue ;; esac
        count=$((count + 1))
    done
    [ "$(query "SELECT COUNT(*) FROM $own_databases")" -ge "$count" ]
}

names() {
    query "SELECT CONCAT('database ', schema_name) FROM $own_databases ORDER BY 1;
        SELECT DISTINCT CONCAT('role ', grantee) FROM information_schema.user_privileges
        WHERE grantee NOT REGEXP '^.(root|healthcheck|mysql|mysql[.].*|mariadb[.]sys).@' ORDER BY 1"
}

# A view whose table or column was dropped has no data and cannot be created again, but it would fail the whole dump.
broken_views() {
    query "SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.views
        WHERE table_schema <> 'sys' AND CONCAT(table_schema, table_name) NOT REGEXP '[\`[:cntrl:]]'" |
        while IFS= read -r view; do
            ! query "SHOW FIELDS FROM \`${view%%.*}\`.\`${view#*.}\`" 2>&1 | grep -q "^ERROR 1356 " || say "$view"
        done
}

dump() {
    # MariaDB cannot load a locked table that takes its default values from a sequence.
    set -- --single-transaction --routines --events --comments --skip-add-locks
    while IFS= read -r view; do [ -z "$view" ] || set -- "$@" --ignore-table="$view"; done <<END
$(broken_views)
END
    # MySQL's GTIDs cannot be loaded into a server that has any. MariaDB leaves out old row versions by default.
    for option in --set-gtid-purged=OFF --dump-history; do
        ! $dumper --help | grep -q -e "${option%=*}" || set -- "$@" "$option"
    done
    if [ "$user" = root ]; then
        # The server writes these statistics by itself during a load, and the dump's rows would collide with them.
        set -- "$@" --all-databases --ignore-table=mysql.innodb_table_stats --ignore-table=mysql.innodb_index_stats
        set -- "$@" --hex-blob # it doubles a row's size, and only root can raise the limit for the load
    else
        # --all-databases would add statements that only root may run.
        databases=$(query "SELECT schema_name FROM $own_databases") || return
        set -- "$@" --no-tablespaces --databases --
        while IFS= read -r name; do set -- "$@" "$name"; done <<END
$databases
END
    fi
    $dumper $connection --user="$user" "$@"
}

prepare() {
    drops=$(query "SELECT CONCAT('DROP DATABASE \`', REPLACE(schema_name, '\`', '\`\`'), '\`;') FROM $own_databases") &&
        query "SET foreign_key_checks = 0; $drops" || return
    [ "$user" = root ] || return 0
    # With automatic privileges, the dump's DROP FUNCTION would revoke the grants that it has just loaded.
    query "SET GLOBAL automatic_sp_privileges = 0, GLOBAL max_allowed_packet = 1073741824,
        GLOBAL log_bin_trust_function_creators = 1"
}

# The dump replaces the table of accounts. The image gives its health check a new password on each new volume, so that
# account is kept. A copy keeps the passwords of all of the server's accounts, and locks the other accounts.
statements() {
    if [ "$user" != root ]; then
        # Only root may name another definer, and an init script's views and triggers are root's.
        LC_ALL=C sed -E '/^(\/\*!5|CREATE DEFINER=)/s/DEFINER=`[^`]*`@`[^`]*`//' | copy_dump
        return
    fi
    kept="User = 'healthcheck'"
    [ "$1" = restore ] || kept=TRUE
    # Strict mode refuses a wide table that was made without it, or by an older version.
    say "SET NAMES utf8mb4;" "SET innodb_strict_mode = OFF;"
    if [ $server = mariadbd ]; then
        say "CREATE TEMPORARY TABLE mysql.kept SELECT * FROM mysql.global_priv WHERE $kept;"
        copy_dump || return
        [ "$1" = restore ] || say "UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '\$.account_locked', TRUE);"
        say "REPLACE mysql.global_priv SELECT * FROM mysql.kept;"
    else
        say "CREATE TEMPORARY TABLE mysql.kept SELECT * FROM mysql.user WHERE $kept;"
        copy_dump || return
        [ "$1" = restore ] || say "UPDATE mysql.user SET account_locked = 'Y';"
        say "REPLACE mysql.user SELECT * FROM mysql.kept;"
    fi
}
