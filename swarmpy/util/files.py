"""Atomic and durable file operations."""

from __future__ import annotations

import contextlib
import fcntl
import os
from pathlib import Path

from swarmpy.errors import Code, SwarmError


def write_atomic(path: Path, data: bytes, *, mode: int = 0o600, durable: bool = True) -> None:
    """Write `data` to `path` atomically: a crash leaves either the old content or the new.

    Args:
        durable: whether to fsync so that the write survives a machine crash; this takes a few milliseconds.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED or FAILED_PRECONDITION, the disk is full or not writable; nothing is changed.
    """
    temp_path = path.with_name(path.name + ".new")
    try:
        with os.fdopen(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode), "wb") as out:
            out.write(data)
            if durable:
                out.flush()
                os.fsync(out.fileno())
        temp_path.replace(path)
        if durable:
            sync_directory(path.parent)
    except OSError as error:
        with contextlib.suppress(OSError):  # on a read-only disk, unlink fails even if the file is missing
            temp_path.unlink(missing_ok=True)
        raise _to_swarm_error("write", path, error) from error


def make_directory(path: Path, *, mode: int = 0o777) -> None:
    """Create a directory and its parents. An existing directory is left unchanged.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED or FAILED_PRECONDITION, the disk is full or not writable.
    """
    try:
        path.mkdir(parents=True, exist_ok=True, mode=mode)
    except OSError as error:
        raise _to_swarm_error("create the directory", path, error) from error


def _to_swarm_error(action: str, path: Path, error: OSError) -> SwarmError:
    full = error.errno in (28, 122)  # ENOSPC, EDQUOT
    code = Code.RESOURCE_EXHAUSTED if full else Code.FAILED_PRECONDITION
    return SwarmError(code, f"cannot {action} {path}: {error.strerror}")


def is_missing(path: Path) -> bool:
    """Return whether `path` definitely does not exist. A path that cannot be accessed does not count as missing."""
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError:
        return False
    return False


def sync_directory(directory: Path) -> None:
    """Make renames and removals in `directory` durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def sync_file_system(directory: Path) -> None:
    """Flush the whole file system that contains `directory`, which is cheaper than syncing many files one by one.

    Raises:
        OSError: the disk is full or failing.
    """
    import ctypes  # imported lazily: rarely needed

    libc = ctypes.CDLL(None, use_errno=True)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if libc.syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(directory))
    finally:
        os.close(descriptor)


def try_lock(descriptor: int) -> bool:
    """Try to lock a file without blocking; return whether that succeeded."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
