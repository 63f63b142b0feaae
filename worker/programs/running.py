"""Checks whether containerd or HAProxy is running, and whether the process still runs the installed binary."""

from __future__ import annotations

import enum
import filecmp
import os
import re
import signal
import socket
import struct
from pathlib import Path
from typing import Final

from swarmpy.aio.processes import run_process
from swarmpy.linux import proc
from swarmpy.model.version_order import version_key
from swarmpy.worker.programs.installed import TEST_TIMEOUT_S

_MINOR_RELEASE: Final = re.compile(rb" v?(\d+\.\d+)\.")
_CREDENTIALS: Final = struct.Struct("3i")  # PID, UID and GID


class ProcessState(enum.Enum):
    """OUTDATED means that the process runs a program which has since been replaced by a different one."""

    STOPPED = enum.auto()
    CURRENT = enum.auto()
    OUTDATED = enum.auto()


def inspect_process(socket_path: Path, installed: str) -> ProcessState:
    """Return the state of the process that listens on a socket. This may read two large files, so use a thread.

    Args:
        installed: the path of its program; empty if that is not known.
    """
    pid = _listener_pid(socket_path)
    if pid is None:
        return ProcessState.STOPPED
    try:
        return ProcessState.OUTDATED if _is_outdated(Path(f"/proc/{pid}/exe"), installed) else ProcessState.CURRENT
    except OSError:  # it has just exited, or its PID is unknown
        return ProcessState.CURRENT


async def is_downgrade(socket_path: Path, installed: str) -> bool:
    """Return whether the installed program is of an earlier minor release than the process that listens on a socket.

    Raises:
        OSError: one of the two cannot be run.
    """
    programs = (installed, f"/proc/{_listener_pid(socket_path)}/exe")
    results = [await run_process(program, "--version", timeout_s=TEST_TIMEOUT_S) for program in programs]
    if any(result.returncode == -signal.SIGKILL for result in results):  # as by the OOM killer
        raise OSError(f"`{installed} --version` was killed")
    new, old = (_MINOR_RELEASE.search(result.stdout) for result in results)
    return bool(new and old and version_key(new[1].decode()) < version_key(old[1].decode()))


def listener_search_path(socket_path: Path) -> str:
    """Return the PATH of the process that listens on a socket; empty if that is not known."""
    pid = _listener_pid(socket_path)
    variables = os.fsdecode(proc.read(pid, "environ")).split("\0") if pid else ()
    return next((variable.removeprefix("PATH=") for variable in variables if variable.startswith("PATH=")), "")


def _listener_pid(socket_path: Path) -> int | None:
    """Return the PID of the process that listens on a UNIX socket: None if there is none, and 0 if it is unknown."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
            sock.connect(str(socket_path))
            credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    except (FileNotFoundError, ConnectionRefusedError):
        return None
    except OSError:  # its backlog is full, or this process is out of descriptors
        return 0
    return int(_CREDENTIALS.unpack(credentials)[0])


def _is_outdated(executable: Path, installed: str) -> bool:
    """Return whether a running executable differs from the installed program.

    The contents are compared, since reinstalling a package replaces its files with identical copies.

    If the installed program is a wrapper script, the contents always differ. The process then counts as outdated only
    if its executable was deleted.
    """
    if installed and executable.samefile(installed):
        return False
    if not installed or _is_script(Path(installed)):
        return executable.stat().st_nlink == 0
    return not filecmp.cmp(executable, installed, shallow=False)


def _is_script(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(2) == b"#!"
