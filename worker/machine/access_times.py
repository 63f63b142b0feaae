"""Reading files in the background without changing their access times, which would cost a write to the disk."""

from __future__ import annotations

import os


def open_keeping_atime(path: str, flags: int, dir_fd: int | None = None) -> int:
    """Open a file or directory as `os.open` does. This also serves as the `opener` of `open`."""
    try:
        return os.open(path, flags | os.O_NOATIME, dir_fd=dir_fd)
    except PermissionError:  # only root and the owner may use that flag
        return os.open(path, flags, dir_fd=dir_fd)
