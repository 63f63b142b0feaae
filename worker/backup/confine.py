"""`python -m swarmpy.worker.backup.confine DIRECTORY ro|rw COMMAND...`: runs a command in a directory that it cannot
leave through symbolic links.

restic stores links without following them. But it opens files by path, so a container could replace a directory with a
link to `/etc` just after restic has listed it. The command therefore gets a mount namespace of its own, in which the
directory is mounted with `nosymfollow`: the kernel refuses to resolve any link there.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from pathlib import Path
from typing import Final

from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.worker.volume.mount_syscalls import MS_BIND, MS_RDONLY, MS_REC, MS_REMOUNT, MS_SLAVE, mount

_CLONE_NEWNS: Final = 0x20000
_MS_NODEV: Final = 0x4
_MS_NOSYMFOLLOW: Final = 0x100
_ST_NOSYMFOLLOW: Final = 0x2000


def confined_to(directory: Path, *, writable: bool) -> tuple[str, ...]:
    """Return the command line that runs its remaining arguments in `directory`."""
    return *ISOLATED_PYTHON, "-m", __name__, str(directory), "rw" if writable else "ro"


def _enter(directory: str, *, writable: bool) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS):
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
    mount("none", "/", "", MS_REC | MS_SLAVE, "")
    mount(directory, directory, "", MS_BIND, "")
    mount(
        "none", directory, "", MS_REMOUNT | MS_BIND | _MS_NODEV | _MS_NOSYMFOLLOW | (0 if writable else MS_RDONLY), ""
    )
    if not os.statvfs(directory).f_flag & _ST_NOSYMFOLLOW:  # older kernels ignore the flag
        raise OSError(errno.ENOSYS, "backups need Linux 5.10 or later")
    os.chdir(directory)


def main() -> None:
    directory, mode, *command = sys.argv[1:]
    try:
        _enter(directory, writable=mode == "rw")
        os.execv(command[0], command)
    except OSError as error:
        sys.exit(f"cannot confine restic to {directory}: {error.strerror}")


if __name__ == "__main__":
    main()
