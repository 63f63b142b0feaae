#!/bin/sh
# Starts PostgreSQL, and creates the database first if the volume is empty.
set -eu

if [ ! -d "$PGDATA" ]; then
    # Build it under another name, so that an interrupted first start leaves no half-made database.
    new=$PGDATA.new
    rm -rf "$new"
    initdb --auth-local=peer --auth-host=scram-sha-256 --data-checksums "$new"
    echo "host shop all all scram-sha-256" >> "$new/pg_hba.conf"
    sync "$new/pg_hba.conf"  # initdb has synced all other files, and a power cut must not undo this line
    pg_ctl start -D "$new" -o "-c listen_addresses= -k $PGHOST"
    login=$(cat /run/secrets/db_first_login)
    psql -v ON_ERROR_STOP=1 -v role="${login%%:*}" -v password="${login#*:}" <<'SQL'
-- `shop` owns the tables. The application logs in as shop_a or shop_b, which both act as `shop`.
CREATE ROLE shop;
CREATE DATABASE shop OWNER shop;
CREATE ROLE shop_a IN ROLE shop;
CREATE ROLE shop_b IN ROLE shop;
ALTER ROLE shop_a SET role = shop;
ALTER ROLE shop_b SET role = shop;
ALTER ROLE :"role" LOGIN PASSWORD :'password';
SQL
    pg_ctl stop -D "$new"
    mv "$new" "$PGDATA"
fi
exec postgres -c listen_addresses='*' -k "$PGHOST"
