#!/bin/sh
# Run a command, as root, so that new nodes choose crun even on a machine with hybrid cgroups. crun refuses a machine
# whose controllers are spread over both versions, so the command sees only version 1. Other processes see no change.
#
# Usage: scripts/with_crun.sh COMMAND [ARGUMENT...]
set -eu
command -v crun >/dev/null || { echo "$0: crun is missing; run: apt-get install crun" >&2; exit 1; }
mountpoint -q /sys/fs/cgroup/unified || exec "$@"
exec unshare --mount --propagation=unchanged sh -ec \
    'mount --make-rprivate /sys; umount /sys/fs/cgroup/unified; exec "$@"' sh "$@"
