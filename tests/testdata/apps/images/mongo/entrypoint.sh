#!/bin/bash
set -e
[[ $1 != -* ]] || set -- mongod "$@"
[[ $1 == mongod ]] || exec "$@"
[[ $* == *--bind_ip* ]] || set -- "$@" --bind_ip_all
((UID == 0)) || exec "$@"
chown mongodb /data/db /data/configdb
exec gosu mongodb "$@"
