#!/bin/bash
set -e
# Erlang's schedulers wait for each other by spinning, which makes a start take minutes on a busy machine.
export ERL_ZFLAGS="+S 1 +sbwt none +sbwtdcpu none +sbwtdio none"
[[ $1 == rabbitmq* && $UID == 0 ]] || exec "$@"
chown -R rabbitmq /var/lib/rabbitmq
exec gosu rabbitmq env HOME="$HOME" "$@"
