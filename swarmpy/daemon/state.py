"""The state directory: creation, locking, and access to `node.json`."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import time

from swarmpy.linux import proc

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Mapping

VERSION = 1
MAX_SOCKET_PATH_BYTES = 107
RECORD_BYTES = 4096
TASKS_STOPPED = "tasks-stopped"
"""A file in `run/` that records that the node was shut down together with its tasks.

When the worker finds the file, it restarts none of those tasks, and removes the file.
"""
_LONGEST_SOCKET_NAME = "run/supervisor.sock"
_LOCK_TIMEOUT_S = 10.0
_LOCK_POLL_INTERVAL_S = 0.01


class StartupError(Exception):
    """A fatal start-up error. The message gives the cause and the fix."""


class StateDirectory:
    """A locked state directory. `node` holds the contents of `node.json`; change them only with `write_node`."""

    def __init__(self, path: str, lock_fd: int, node: dict[str, object]) -> None:
        self.path = path
        self.node = node
        self._lock_fd = lock_fd

    def run(self, name: str) -> str:
        """Return the path of a file in `run/`, which holds state that is valid for one boot."""
        return os.path.join(self.path, "run", name)

    def write_node(self, node: Mapping[str, object]) -> None:
        """Replace `node.json` atomically and durably."""
        write_atomically(os.path.join(self.path, "node.json"), json.dumps(node).encode() + b"\n", sync=True)
        self.node = dict(node)

    def clear_run_directory(self) -> None:
        """Clear what a previous boot left in `run/`: PID files, sockets and containerd's runtime state."""
        _clear(os.path.join(self.path, "run"))

    def close(self) -> None:
        """Release the lock."""
        os.close(self._lock_fd)


def open_state(path: str) -> StateDirectory:
    """Create the state directory if it is missing, lock it, and read its `node.json`.

    Raises:
        StartupError: it cannot be created, written or locked, or has an unsupported format version.
    """
    path = os.path.abspath(path)
    longest = len(os.fsencode(os.path.join(path, _LONGEST_SOCKET_NAME)))
    if longest > MAX_SOCKET_PATH_BYTES:
        max_path_bytes = MAX_SOCKET_PATH_BYTES - len(_LONGEST_SOCKET_NAME) - 1
        raise StartupError(
            f"the path of the state directory {path} is too long for UNIX sockets: use one of at most "
            f"{max_path_bytes} bytes"
        )
    try:
        # If swarmpyd runs as root, tasks may run as other users. Mode 0711 lets them reach their own directories.
        os.makedirs(path, mode=0o711 if os.geteuid() == 0 else 0o700, exist_ok=True)
        os.makedirs(os.path.join(path, "run"), mode=0o750, exist_ok=True)
        lock_fd = _lock(path)
    except OSError as error:
        raise StartupError(
            f"cannot use the state directory {path}: {(error.strerror or str(error)).lower()}"
        ) from error
    try:
        return StateDirectory(path, lock_fd, _read_node(os.path.join(path, "node.json")))
    except StartupError:
        os.close(lock_fd)
        raise


def _clear(directory: str) -> None:
    """Empty a directory as far as possible, without entering what is mounted below it."""
    with os.scandir(directory) as entries:
        for entry in entries:
            try:
                (os.rmdir if entry.is_dir(follow_symlinks=False) else os.unlink)(entry.path)
            except OSError as error:
                if error.errno == errno.ENOTEMPTY:  # a mount point gives EBUSY instead, even that of a bind mount
                    with contextlib.suppress(OSError):
                        _clear(entry.path)
                        os.rmdir(entry.path)


def _lock(path: str) -> int:
    """Lock the state directory and return the lock's descriptor.

    If the lock is taken but the PID in the lock file is dead, wait and retry. A child that a killed swarmpyd had just
    forked still holds the lock until it calls exec.
    """
    fd = os.open(os.path.join(path, "lock"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    until_s = time.monotonic() + _LOCK_TIMEOUT_S
    while True:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except BlockingIOError as error:
            holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
            if _may_be_alive(holder) or time.monotonic() > until_s:
                os.close(fd)
                in_use = f"the state directory {path} is in use by another swarmpyd, pid {holder or 'unknown'}"
                raise StartupError(in_use) from error
        time.sleep(_LOCK_POLL_INTERVAL_S)
    # Overwrite the PID without truncating the lock file. On a full disk, another process could take the freed space
    # before the write.
    os.pwrite(fd, b"%-11d\n" % os.getpid(), 0)
    return fd


def _may_be_alive(holder: str) -> bool:
    """Return whether the lock holder's PID may be alive. A holder that has not written its PID yet counts as alive."""
    stat = proc.read_stat(int(holder)) if holder.isdecimal() else None
    return not holder.isdecimal() or (stat is not None and not stat.zombie)


def _read_node(path: str) -> dict[str, object]:
    try:
        with open(path, encoding="utf-8") as file:
            node = json.load(file)
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        raise StartupError(f"cannot read {path}: {error}; restore it or remove it") from error
    version = node.get("version") if isinstance(node, dict) else None
    if version != VERSION:
        raise StartupError(f"{path} has format version {version!r}, and this swarmpyd reads version {VERSION} only")
    return dict(node)


def write_atomically(path: str, content: bytes, *, sync: bool) -> None:
    """Replace the file at `path` with `content` atomically.

    Without `sync`, unchanged content is not rewritten, so the call succeeds on a full disk.

    Raises:
        OSError: the write failed; the old file is unchanged.
    """
    if not sync and _has_content(path, content):
        return
    temp_path = path + ".new"
    fd = os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        written = os.write(fd, content)
        if written != len(content):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        if sync:
            os.fsync(fd)
    finally:
        os.close(fd)
    os.rename(temp_path, path)
    if sync:
        sync_directory(os.path.dirname(path))


def _has_content(path: str, content: bytes) -> bool:
    try:
        with open(path, "rb") as file:
            return file.read() == content
    except OSError:
        return False


def write_in_place(path: str, content: bytes) -> None:
    """Overwrite a file in place, padded with spaces to at least 4 KiB, so that rewrites need no new disk space.

    This is not atomic. Use it only for data that is meaningless after a machine crash.

    Raises:
        OSError: the write failed.
    """
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        padded = content.ljust(max(RECORD_BYTES, os.fstat(fd).st_size))
        if os.pwrite(fd, padded, 0) != len(padded):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
    finally:
        os.close(fd)


def sync_directory(path: str) -> None:
    """Fsync a directory, so that renames and new files in it are durable."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
