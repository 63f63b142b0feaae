#!/bin/bash
set -e
[[ $1 != -* && $1 != *.conf ]] || set -- redis-server "$@"
[[ $1 == redis-server ]] || exec "$@"
set -- "$@" --protected-mode no
umask 0077
((UID == 0)) || exec "$@"
chown -R redis .
exec gosu redis "$@"
