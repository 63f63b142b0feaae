"""Process information from the kernel: identity, exit status, parent and group.

A process is identified by (boot ID, PID, start time), because PIDs are reused.
"""

# This module avoids pathlib, because importing it would increase the process's memory use.

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import struct

from swarmpy.linux import syscalls

BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
_PIDFD_GET_INFO = 0xC040FF0B  # _IOWR(0xFF, 11, struct pidfd_info of 64 bytes), Linux 6.13
_PIDFD_INFO_EXIT = 1 << 3  # Linux 6.15
_EXIT_CODE_OFFSET = 60


class Stat:
    """The fields of `/proc/<pid>/stat` that we use. `exit_status` is a wait status, valid only for zombies."""

    __slots__ = (
        "_caught",
        "_ignored",
        "exit_status",
        "group",
        "parent",
        "session",
        "start_time",
        "stopped",
        "terminal",
        "threads",
        "zombie",
    )

    def __init__(self, text: str) -> None:
        # The command's name is in parentheses and may itself hold any character, parentheses included.
        fields = text[text.rindex(")") + 2 :].split()
        self.zombie = fields[0] in ("Z", "X")
        self.stopped = fields[0] in ("T", "t")
        self.parent = int(fields[1])
        self.group = int(fields[2])
        self.session = int(fields[3])
        self.terminal = int(fields[4])  # the device number of the controlling terminal, or 0
        self.threads = int(fields[17])
        self.start_time = int(fields[19])
        self._ignored, self._caught = int(fields[30]), int(fields[31])
        self.exit_status = int(fields[49])

    def ignores(self, signum: int) -> bool:
        return bool(self._ignored >> (signum - 1) & 1)

    def catches(self, signum: int) -> bool:
        """Return whether the process has a handler for a signal."""
        return bool(self._caught >> (signum - 1) & 1)


def read_stat(pid: int) -> Stat | None:
    """Parse `/proc/<pid>/stat`; return None if there is no such process."""
    try:
        fd = os.open(f"/proc/{pid}/stat", os.O_RDONLY | os.O_CLOEXEC)
    except (FileNotFoundError, ProcessLookupError):
        return None
    try:
        return Stat(os.read(fd, 4096).decode("utf-8", "replace"))
    except ProcessLookupError:
        return None
    finally:
        os.close(fd)


def open_verified_pidfd(pid: int, start_time: int) -> int | None:
    """Return a pidfd of the process with this pid and start time (clock ticks), zombie or not; else None."""
    try:
        pidfd = syscalls.pidfd_open(pid)
    except (ProcessLookupError, OSError):
        return None
    # Check the start time after opening the pidfd, to detect a PID that was reused before.
    stat = read_stat(pid)
    if stat is None or stat.start_time != start_time:
        os.close(pidfd)
        return None
    return pidfd


def peek_status(pid: int) -> int | None:
    """Return the wait status of our own child without reaping it, or None while it runs.

    Raises:
        ChildProcessError: `pid` is not a child of ours.
    """
    info = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    return None if info is None else wait_status(info)


def wait_status(info: os.waitid_result) -> int:
    """Convert a waitid(2) result to a waitpid(2) status."""
    if info.si_code == os.CLD_EXITED:
        return info.si_status << 8
    return info.si_status | (0x80 if info.si_code == os.CLD_DUMPED else 0)


def non_child_status(pidfd: int, pid: int, start_time: int) -> int | None:
    """Return the wait status of an exited process that is not our child, or None if it is unavailable.

    For a zombie it comes from `/proc/<pid>/stat`. For a reaped process it comes from a pidfd opened earlier (Linux
    6.15).
    """
    stat = read_stat(pid)
    if stat is not None and stat.start_time == start_time and stat.zombie:
        return stat.exit_status if _may_inspect(pid) else None
    info_buffer = bytearray(64)
    struct.pack_into("Q", info_buffer, 0, _PIDFD_INFO_EXIT)
    try:
        fcntl.ioctl(pidfd, _PIDFD_GET_INFO, info_buffer)
    except OSError:
        return None
    mask: int = struct.unpack_from("Q", info_buffer, 0)[0]
    status: int = struct.unpack_from("i", info_buffer, _EXIT_CODE_OFFSET)[0]
    return status if mask & _PIDFD_INFO_EXIT else None


def _may_inspect(pid: int) -> bool:
    """Return whether we may read the process's exit status; without permission the kernel shows a misleading 0."""
    user = os.geteuid()
    try:
        return user == 0 or os.stat(f"/proc/{pid}").st_uid == user
    except (FileNotFoundError, ProcessLookupError):
        return False


def exists(pidfd: int) -> bool:
    """Return whether the process still exists, even as a zombie."""
    try:
        syscalls.pidfd_send_signal(pidfd, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def kill_group(leader: int, signum: int) -> bool:
    """Signal a process group; return whether any process received the signal.

    The leader must not have been reaped yet, or the group ID might have been reused.
    """
    try:
        os.killpg(leader, signum)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def kill(pid: int) -> None:
    """Send SIGKILL to a process, ignoring a missing process or missing permission."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, signal.SIGKILL)


def read(pid: int, name: str) -> bytes:
    """Read a file in `/proc/<pid>`; return no bytes if the process has exited or access is denied."""
    try:
        fd = os.open(f"/proc/{pid}/{name}", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        parts = []
        while part := os.read(fd, 1 << 16):
            parts.append(part)
        return b"".join(parts)
    except OSError:
        return b""
    finally:
        os.close(fd)


def all_pids() -> list[int]:
    """Return the pids of every process that is visible here."""
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def find_leaderless_processes(groups: set[int]) -> list[int]:
    """Return the live processes whose session and group ID is one of `groups` and whose leader is gone.

    An ID that matches an existing PID is skipped: it has been reused by an unrelated process.
    """
    pids, found = all_pids(), []
    leaderless = groups.difference(pids)
    for pid in pids:
        stat = read_stat(pid)
        if stat and stat.group in leaderless and stat.session == stat.group and not stat.zombie:
            found.append(pid)
    return found


def child_pids(parent: int) -> list[int]:
    """Return the pids of the living children of `parent`."""
    stats = ((pid, read_stat(pid)) for pid in all_pids())
    return [pid for pid, stat in stats if stat and stat.parent == parent and not stat.zombie]


def boot_id() -> str:
    """Return the id of this boot of the machine; `SWARMPY_BOOT_ID_FILE` names another file to read it from."""
    with open(os.environ.get("SWARMPY_BOOT_ID_FILE", BOOT_ID_PATH), encoding="ascii") as file:
        return file.read().strip()


def format_status(status: int | None) -> str:
    """Format a wait status for people."""
    if status is None:
        return "exited, status unknown"
    if os.WIFSIGNALED(status):
        number = os.WTERMSIG(status)
        name = str(number)
        with contextlib.suppress(ValueError):
            name = signal.Signals(number).name
        return f"killed by {name}"
    return f"exited with status {os.WEXITSTATUS(status)}"
