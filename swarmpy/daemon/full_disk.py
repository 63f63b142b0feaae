"""Two safeguards against a full disk: `run/` on a tmpfs, and a reserve of disk blocks and inodes.

A task that keeps writing takes any freed block or inode at once. So the files that a process needs in order to restart,
such as its socket, are kept in memory, and the reserve is released only when a task has stopped.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import os

from swarmpy.daemon.payloads import unmount
from swarmpy.daemon.state import StartupError, StateDirectory, open_state
from swarmpy.linux import proc
from swarmpy.linux.json_lines import log_line

RESERVE_DIRECTORY = "reserve"
RESERVE_FILES = 1024
RESERVE_BYTES = 64 << 20
_MIN_FREE_BYTES, _MIN_FREE_INODES = 4 << 20, 64
_RUN_SOURCE = "swarmpy-run"


class DiskReserve:
    """Preallocated files that can be deleted to free disk space. All methods block.

    The reserve is disabled if its directory in the state directory does not exist.
    """

    def __init__(self, state_dir: str) -> None:
        self._state_dir, self._directory = state_dir, os.path.join(state_dir, RESERVE_DIRECTORY)

    def is_disk_full(self) -> bool:
        return not self._has_free(_MIN_FREE_BYTES, _MIN_FREE_INODES)

    def refill(self) -> None:
        """Create the missing files, if the disk can spare them. Raises OSError."""
        is_complete = os.path.exists(self._path(RESERVE_FILES - 1))
        if is_complete or not os.path.isdir(self._directory):
            return
        if self._has_free(2 * RESERVE_BYTES, 2 * RESERVE_FILES):
            for number in range(RESERVE_FILES):
                with open(self._path(number), "ab") as file:
                    os.posix_fallocate(file.fileno(), 0, RESERVE_BYTES // RESERVE_FILES)

    def release(self, share: float) -> None:
        """If the disk is full, delete the fraction `share` of the reserve's files.

        The remaining files stay, so that a later call can free more space.
        """
        if os.path.isdir(self._directory) and self.is_disk_full():
            names = sorted(os.listdir(self._directory), reverse=True)
            for name in names[: int(len(names) * share)]:
                with contextlib.suppress(FileNotFoundError):  # another thread may be deleting the same files
                    os.unlink(os.path.join(self._directory, name))

    def _path(self, number: int) -> str:
        return os.path.join(self._directory, f"{number:04}")

    def _has_free(self, size_bytes: int, inodes: int) -> bool:
        disk = os.statvfs(self._state_dir)  # a block or inode total of 0 means that there is no limit
        has_blocks = not disk.f_blocks or disk.f_bavail * disk.f_frsize >= size_bytes
        return has_blocks and (not disk.f_files or disk.f_favail >= inodes)


def prepare(state_dir: str) -> None:
    """Mount `run/` and create the disk reserve before the supervisor starts. Needs root. Failures are not fatal."""
    try:
        with contextlib.closing(open_state(state_dir)) as state:
            _prepare(state)
    except StartupError:
        return  # the supervisor meets the same error, and reports it
    except OSError as error:
        log_line(f"swarmpyd: cannot prepare the node for a full disk: {error}")


def _prepare(state: StateDirectory) -> None:
    kind, _, propagation = _describe_mount(state.path)
    if kind == "tmpfs":
        return
    run = state.run("")
    if state.node.get("boot_id") != proc.boot_id():
        state.clear_run_directory()
    if not os.listdir(run):  # an empty run/ means that no task is running, and that a mount hides no files
        DiskReserve(state.path).release(1 / 2)
        # Mount the tmpfs only if mounts propagate, as they do under systemd. Otherwise, a client outside our mount
        # namespace would find no sockets.
        if propagation == {"shared"} and not os.path.ismount(run):
            _mount_tmpfs(run)
    os.makedirs(os.path.join(state.path, RESERVE_DIRECTORY), mode=0o700, exist_ok=True)


def unmount_run_directory(state_dir: str) -> None:
    """Unmount `run/` if `prepare` has mounted it. The node and its tasks must have stopped."""
    run = os.path.join(state_dir, "run")
    try:
        if os.path.ismount(run) and _describe_mount(run)[1] == _RUN_SOURCE:
            unmount(run)
    except OSError as error:
        log_line(f"swarmpyd: cannot unmount {run}: {error}")


def _describe_mount(path: str) -> tuple[str, str, set[str]]:
    """Return the type, source and propagation tags of the mount that contains `path`.

    All three are empty if the mount table does not list that mount.
    """
    fd = os.open(path, os.O_PATH | os.O_CLOEXEC)
    try:
        mount_id = proc.read(os.getpid(), f"fdinfo/{fd}").decode().partition("mnt_id:")[2].split()[:1]
    finally:
        os.close(fd)
    for line in os.fsdecode(proc.read(os.getpid(), "mountinfo")).split("\n"):
        fields = line.split(" ")
        if fields[:1] == mount_id:
            end = fields.index("-")
            return fields[end + 1], fields[end + 2], {tag.partition(":")[0] for tag in fields[6:end]}
    return "", "", set()


def _mount_tmpfs(directory: str) -> None:
    import ctypes  # imported late, because the supervisor imports this module too and must stay small

    arguments = (_RUN_SOURCE.encode(), os.fsencode(directory), b"tmpfs", ctypes.c_ulong(0), b"mode=750")
    if ctypes.CDLL(None, use_errno=True).mount(*arguments) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), directory)
