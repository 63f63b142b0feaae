#!/bin/bash
# An empty data directory is initialized, and gets the init scripts from a server that does not listen on TCP.
set -e
shopt -s nullglob
[[ $1 != -* ]] || set -- mariadbd "$@"
[[ $1 == mariadbd || $1 == mysqld ]] || exec "$@"
if ((UID == 0)); then
    chown mysql: /var/lib/mysql
    exec gosu mysql "$0" "$@"
fi
if [[ ! -d /var/lib/mysql/mysql ]]; then
    sleep "${INIT_DELAY_S:-0}" # the official image can take that long to write its first file
    database=${MARIADB_DATABASE:-$MYSQL_DATABASE}
    user=${MARIADB_USER:-$MYSQL_USER}
    root_password=${MARIADB_ROOT_PASSWORD:-$MYSQL_ROOT_PASSWORD}
    sql() { mariadb --user=root --protocol=socket --host=localhost "$@"; }
    mariadb-install-db --auth-root-authentication-method=normal --skip-test-db --skip-name-resolve
    "$@" --skip-networking &
    until sql -e "DO 1" 2>/dev/null; do kill -0 $!; sleep 0.5; done
    [[ -z $database ]] || sql -e "CREATE DATABASE \`$database\`"
    [[ -z $user ]] || sql -e "GRANT ALL ON \`$database\`.* TO '$user' IDENTIFIED BY '${MARIADB_PASSWORD:-$MYSQL_PASSWORD}'"
    for script in /docker-entrypoint-initdb.d/*; do
        case $script in
            *.sh) bash -e "$script" ;;
            *.sql | *.sql.gz) zcat -f "$script" | sql --database="$database" ;;
        esac
    done
    sql -e "GRANT ALL ON *.* TO root IDENTIFIED BY '$root_password'; SET PASSWORD = PASSWORD('$root_password'); SHUTDOWN"
    wait
fi
exec "$@"
