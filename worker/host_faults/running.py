"""Checks whether containerd or HAProxy is running, and whether the process still runs the installed binary."""

from __future__ import annotations

import asyncio
import enum
import filecmp
import os
import re
import signal
import socket
import struct
from pathlib import Path
from typing import Final

from swarmpy.linux import proc
from swarmpy.model.cluster.version_order import version_key
from swarmpy.util.aio.processes import run_process
from swarmpy.worker.host_faults.installed import TEST_TIMEOUT_S, file_identity

_MINOR_RELEASE: Final = re.compile(rb" v?(\d+\.\d+)\.")
_CREDENTIALS: Final = struct.Struct("3i")  # PID, UID and GID


class ProcessState(enum.Enum):
    """The state of a daemon's process. OUTDATED means that its binary has since been replaced by a different one."""

    STOPPED = enum.auto()
    CURRENT = enum.auto()
    OUTDATED = enum.auto()


class ListenerCache:
    """Caches which process listens on a UNIX socket. Finding out takes a connection, which costs containerd 1 ms."""

    def __init__(self, socket_path: Path) -> None:
        self.socket_path = socket_path
        self._pid: int | None = None
        self._identity: object = None

    def pid(self) -> int | None:
        """Return the PID of the process that listens on the socket: None if there is none, and 0 if it is unknown.

        The result is cached until the socket's file is replaced or the process exits.
        """
        socket_file = file_identity(str(self.socket_path))
        if (start_time := _start_time(self._pid)) is None or (socket_file, start_time) != self._identity:
            self._pid = listener_pid(self.socket_path)
            self._identity = socket_file, _start_time(self._pid)
        return self._pid


def _start_time(pid: int | None) -> int | None:
    stat = proc.read_stat(pid) if pid else None
    return None if stat is None or stat.zombie else stat.start_time


async def inspect_process(pid: int | None, installed: str) -> ProcessState:
    """Return whether a process is stopped, runs the installed binary, or runs an outdated binary.

    Args:
        pid: the result of `listener_pid`; None if the process is not running.
        installed: the path of its program; empty if that is not known.
    """
    if pid is None:
        return ProcessState.STOPPED
    executable = Path(f"/proc/{pid}/exe")
    if installed and file_identity(str(executable)) == file_identity(installed):
        return ProcessState.CURRENT
    try:
        is_outdated = await asyncio.to_thread(_is_outdated, executable, installed)
        return ProcessState.OUTDATED if is_outdated else ProcessState.CURRENT
    except OSError:  # the process has just exited, or its PID is unknown
        return ProcessState.CURRENT


async def is_downgrade(socket_path: Path, installed: str) -> bool:
    """Return whether the installed program is of an earlier minor release than the process that listens on a socket.

    Raises:
        OSError: the installed binary or the process's binary cannot be run.
    """
    programs = (installed, f"/proc/{listener_pid(socket_path)}/exe")
    results = [await run_process(program, "--version", timeout_s=TEST_TIMEOUT_S) for program in programs]
    if any(result.returncode == -signal.SIGKILL for result in results):  # as by the OOM killer
        raise OSError(f"`{installed} --version` was killed")
    new, old = (_MINOR_RELEASE.search(result.stdout) for result in results)
    return bool(new and old and version_key(new[1].decode()) < version_key(old[1].decode()))


def is_working(pid: int | None) -> bool:
    """Return whether a thread of a process is running, or is waiting for the CPU, the disk or memory."""
    threads = (path.name for path in Path(f"/proc/{pid}/task").glob("*")) if pid else ()
    states = (proc.read(pid or 0, f"task/{thread}/stat").rpartition(b") ")[2] for thread in threads)
    return any(state.startswith((b"R", b"D")) for state in states)


def process_search_path(pid: int | None) -> str:
    """Return the PATH of a process; empty if that is not known."""
    variables = os.fsdecode(proc.read(pid, "environ")).split("\0") if pid else ()
    return next((variable.removeprefix("PATH=") for variable in variables if variable.startswith("PATH=")), "")


def listener_pid(socket_path: Path) -> int | None:
    """Return the PID of the process that listens on a UNIX socket: None if there is none, and 0 if it is unknown."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
            sock.connect(str(socket_path))
            credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    except (FileNotFoundError, ConnectionRefusedError):
        return None
    except OSError:  # the listener's backlog is full, or this process is out of descriptors
        return 0
    return int(_CREDENTIALS.unpack(credentials)[0])


def _is_outdated(executable: Path, installed: str) -> bool:
    """Return whether a running executable differs from the installed program. This may read two large files.

    The contents are compared, since reinstalling a package replaces its files with identical copies.

    If the installed program is a wrapper script, the contents always differ. The process then counts as outdated only
    if its executable was deleted.
    """
    if not installed or _is_script(Path(installed)):
        return executable.stat().st_nlink == 0
    return not filecmp.cmp(executable, installed, shallow=False)


def _is_script(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(2) == b"#!"
