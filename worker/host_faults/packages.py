"""The host's package manager: whether it is running, which package has a program, and keeping packages installed."""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterable
from importlib import resources
from pathlib import Path
from typing import Final

import structlog

from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.model.workload.task import sanitize_text
from swarmpy.util.aio.processes import run_process

LOCK_FILES: Final = (
    "/var/lib/dpkg/lock-frontend",
    "/var/lib/dpkg/lock",
    "/var/lib/rpm/.rpm.lock",
    "/usr/lib/sysimage/rpm/.rpm.lock",
)
"""The files that apt, dpkg and rpm lock while they change packages."""

_FLOCK: Final = struct.Struct("hhqqi4x")  # type, whence, start, length and PID
_TIMEOUT_S: Final = 60.0
_log: Final = structlog.get_logger()


def is_busy(lock_files: Iterable[str] = LOCK_FILES) -> bool:
    """Return whether a package manager holds its lock. Taking the lock to find out could make apt fail."""
    for path in lock_files:
        try:
            with Path(path).open("rb") as file:
                lock = fcntl.fcntl(file, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
        except (FileNotFoundError, PermissionError):
            continue
        if _FLOCK.unpack(lock)[0] != fcntl.F_UNLCK:
            return True
    return False


async def find_owner(program: str) -> str:
    """Return the installed package that has a program of this name, such as Docker's `containerd.io`; empty if none."""
    try:
        result = await run_process("dpkg-query", "--search", f"*bin/{program}", timeout_s=_TIMEOUT_S)
    except OSError as error:
        _log.info("package_owner_unknown", program=program, error=str(error))
        return ""
    owners = (line.partition(":")[0] for line in result.stdout.decode(errors="replace").splitlines())
    return next((owner for owner in owners if " " not in owner), "")  # other lines describe diversions


async def keep_installed() -> ProgramFault | None:
    """Mark the packages of the node's programs as manually installed, as the installer does. Return any failure."""
    installer = resources.files("swarmpy").joinpath("provision/host.sh")
    try:
        result = await run_process("sh", "-c", '. "$0"; keep_packages', str(installer), timeout_s=_TIMEOUT_S)
    except OSError as error:
        detail = str(error) or "it did not finish"
    else:
        if not result.returncode:
            return None
        detail = sanitize_text(result.stderr.decode(errors="replace"))
    problem = f"failed, so `apt-get autoremove` may remove the node's programs ({detail})"
    return ProgramFault(
        "apt-mark",
        problem,
        action="repair apt, and run `apt-mark manual` for the packages of containerd, runc and tini",
    )
