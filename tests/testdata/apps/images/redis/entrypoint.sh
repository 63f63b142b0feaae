#!/bin/bash
set -e
[[ $1 != -* && $1 != *.conf ]] || set -- redis-server "$@"
[[ $1 == redis-server ]] || exec "$@"
set -- "$@" --protected-mode no
((UID == 0)) || exec "$@"
chown -R redis .
exec gosu redis "$@"
