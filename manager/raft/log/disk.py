"""The log's file system abstraction, kept small so that tests can substitute a fake that simulates crashes.

Errors are plain `OSError`s, which the layers above interpret. Methods may be called from several threads, but each file
is used by one thread at a time.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from swarmpy.util.files import sync_directory


class File(Protocol):
    """An open file, read and written at offsets."""

    def size(self) -> int:
        """Return the length in bytes."""

    def pread(self, size_bytes: int, offset: int) -> bytes:
        """Return up to `size_bytes` bytes; fewer only at the end of the file."""

    def pwrite(self, data: bytes, offset: int) -> None:
        """Write all of `data`; not durable before `datasync()`."""

    def allocate(self, size_bytes: int) -> None:
        """Reserve space for `size_bytes` bytes from the start; new bytes read as zeros."""

    def datasync(self) -> None:
        """Make all written data and the file size durable (fdatasync)."""

    def close(self) -> None:
        """Close the file descriptor."""


class Disk(Protocol):
    """Directory operations. A creation, rename or removal is durable only after `sync_dir()`."""

    def make_dir(self, path: Path) -> None:
        """Durably create the directory unless it exists. Its parent must exist."""

    def list_dir(self, path: Path) -> Sequence[str]:
        """Return the names in `path`, sorted; none if there is no such directory."""

    def create(self, path: Path) -> File:
        """Create a file, or truncate an existing one."""

    def open(self, path: Path) -> File:
        """Open an existing file to read and write."""

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file within its directory."""

    def unlink(self, path: Path) -> None:
        """Remove a file."""

    def sync_dir(self, path: Path) -> None:
        """Make the entries of the directory `path` durable (fsync)."""


class OsFile:
    """A `File` backed by a file descriptor."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def pread(self, size_bytes: int, offset: int) -> bytes:
        parts: list[bytes] = []
        while size_bytes > 0:
            part = os.pread(self._fd, size_bytes, offset)
            if not part:
                break
            parts.append(part)
            size_bytes -= len(part)
            offset += len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def pwrite(self, data: bytes, offset: int) -> None:
        written = os.pwrite(self._fd, data, offset)
        view = memoryview(data)
        while written < len(data):
            written += os.pwrite(self._fd, view[written:], offset + written)

    def allocate(self, size_bytes: int) -> None:
        os.posix_fallocate(self._fd, 0, size_bytes)

    def datasync(self) -> None:
        os.fdatasync(self._fd)

    def close(self) -> None:
        os.close(self._fd)


class OsDisk:
    """A `Disk` backed by the real file system."""

    def make_dir(self, path: Path) -> None:
        if not path.is_dir():
            path.mkdir(mode=0o700)
            self.sync_dir(path.parent)

    def list_dir(self, path: Path) -> Sequence[str]:
        try:  # no `is_dir` check: since Python 3.14, it would report an unreadable log as missing
            return sorted(p.name for p in path.iterdir())
        except (FileNotFoundError, NotADirectoryError):
            return []

    def create(self, path: Path) -> File:
        return OsFile(os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600))

    def open(self, path: Path) -> File:
        return OsFile(os.open(path, os.O_RDWR | os.O_CLOEXEC))

    def rename(self, old: Path, new: Path) -> None:
        old.rename(new)

    def unlink(self, path: Path) -> None:
        path.unlink()

    def sync_dir(self, path: Path) -> None:
        sync_directory(path)
