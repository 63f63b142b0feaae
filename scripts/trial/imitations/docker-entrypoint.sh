#!/bin/bash
set -e
[[ $1 != -* ]] || set -- postgres "$@"
[[ $1 == postgres ]] || exec "$@"
docker-ensure-initdb.sh "$@"
((UID == 0)) || exec "$@"
exec gosu postgres "$@"
