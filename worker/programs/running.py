"""The long-running programs, containerd and HAProxy: whether one runs, and whether it is still the installed file."""

from __future__ import annotations

import enum
import filecmp
import socket
import struct
from pathlib import Path
from typing import Final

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
    """Compare the contents, since reinstalling a package replaces its files with equal ones.

    A script that starts the real program differs from it in any case, so then only a deleted executable counts.
    """
    if installed and executable.samefile(installed):
        return False
    if not installed or _is_script(Path(installed)):
        return executable.stat().st_nlink == 0
    return not filecmp.cmp(executable, installed, shallow=False)


def _is_script(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(2) == b"#!"
