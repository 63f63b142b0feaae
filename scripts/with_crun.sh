#!/bin/sh
# Run a command, as root, so that new nodes choose crun even on a machine with hybrid cgroups. crun refuses a machine
# whose controllers are spread over both versions, so the command sees only version 1. Other processes see no change.
#
# Usage: scripts/with_crun.sh COMMAND [ARGUMENT...]
set -eu
top=/sys/fs/cgroup
command -v crun >/dev/null || { echo "$0: crun is missing; run: apt-get install crun" >&2; exit 1; }
mountpoint -q $top/unified || exec "$@"
if [ "$1" != --unshared ]; then exec unshare --mount --propagation=unchanged "$0" --unshared "$@"; fi
shift
mount --make-rprivate /sys
umount $top/unified
# crun also writes to the bare mount point, so a new tmpfs without that directory covers the old one.
(
    cd $top
    mount -t tmpfs -o mode=755 tmpfs $top
    for name in *; do
        if [ -L "$name" ]; then
            cp -P "$name" $top
        elif [ "$name" != unified ]; then
            mkdir "$top/$name"
            mount --no-canonicalize --move "$name" "$top/$name"
        fi
    done
)
exec "$@"
