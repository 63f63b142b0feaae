#!/bin/sh
# Rotates the application's database password without an outage, by switching between two roles.
set -eu

sql() { swarmpy service exec -i shop_db -- psql -v ON_ERROR_STOP=1 -qAt; }

enabled=$(echo "SELECT rolname FROM pg_roles WHERE rolname IN ('shop_a', 'shop_b') AND rolcanlogin" | sql)
case $enabled in
    shop_a) old=shop_a new=shop_b ;;
    shop_b) old=shop_b new=shop_a ;;
    *)
        echo "An earlier rotation did not finish. Move all services to one role, and set the other to NOLOGIN." >&2
        exit 1
        ;;
esac
password=$(od -An -N24 -tx1 /dev/urandom | tr -d ' \n')

echo "ALTER ROLE $new LOGIN PASSWORD '$password'" | sql
# This waits for the rolling updates. If one fails, the script stops, and both roles keep working.
printf %s "$new:$password" | swarmpy secret rotate shop_db_login -
echo "ALTER ROLE $old NOLOGIN PASSWORD NULL" | sql
