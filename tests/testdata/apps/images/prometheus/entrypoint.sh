#!/bin/sh
# Debian's build has another default directory than upstream's.
case "$*" in *--storage.tsdb.path*) ;; *) set -- "$@" --storage.tsdb.path=data/ ;; esac
exec prometheus "$@"
