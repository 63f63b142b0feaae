"""The mount points of the file systems that have the replicas' directories.

When a disk or a file server is not mounted, its mount point is an ordinary empty directory, in which a database would
create a second, empty copy of its data. The node therefore remembers where it last saw each directory:

    /srv/db was on the mount at    that is mounted    /srv/db has files    result
    /srv                           yes                either               present
    /srv                           no                 yes                  present: a user has copied the data
    /srv                           no                 no                   absent
"""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.storage.mounts import PLACEHOLDER_FILES, is_system_path
from swarmpy.util.files import write_atomic
from swarmpy.util.trees import raise_error, walk
from swarmpy.worker.volume.mount_syscalls import mount_points

_FILE: Final = "directory-mounts.json"
_MAX_PATHS: Final = 1000
_MAX_EMPTY_ENTRIES: Final = 200
_log = structlog.get_logger()


class DirectoryMountLog:
    """The mount point of each directory that is not on the root file system. The methods are thread-safe, and block."""

    def __init__(self, state_dir: Path, mountinfo: Path = Path("/proc/self/mountinfo")) -> None:
        self._path, self._mountinfo = state_dir / _FILE, mountinfo
        self._lock = threading.Lock()
        self._points = self._read()

    def absent_mount(self, path: str) -> str:
        """Return the mount point of the file system that had a directory, if its data is absent; otherwise empty."""
        point = self._points.get(path, "")
        return point if point and point not in self._mounted() and has_no_files(path) else ""

    def record(self, path: str) -> None:
        """Remember the file system that has a path now, if the path is a directory for data."""
        if is_system_path(path) or not os.path.isdir(f"{path}/."):  # noqa: PTH112  # the dot triggers an automount
            return
        resolved = Path(os.path.realpath(path))
        point = next((point for point in self._mounted() if resolved.is_relative_to(point)), "/")
        with self._lock:
            if point == self._points.get(path, "/"):
                return
            others = [entry for entry in self._points.items() if entry[0] != path]
            self._points = dict(others if point == "/" else [*others, (path, point)][-_MAX_PATHS:])
            try:
                write_atomic(self._path, msgspec.json.encode(self._points))
            except SwarmError as error:
                _log.warning("directory_mounts_not_saved", error=error.message)

    def _mounted(self) -> list[str]:
        return mount_points(self._mountinfo.read_text(errors="surrogateescape"))

    def _read(self) -> dict[str, str]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, str])
        except FileNotFoundError:
            return {}
        except (msgspec.DecodeError, OSError) as error:
            _log.error("directory_mounts_corrupt", path=str(self._path), error=str(error))
            return {}


def has_no_files(path: str) -> bool:
    """Return True only if a path is known to be missing, or to hold nothing but a few directories and placeholders."""
    try:
        for count, (_, _, entry) in enumerate(walk(f"{path}/.", raise_error)):
            is_file = not entry.is_dir(follow_symlinks=False) and entry.name not in PLACEHOLDER_FILES
            if is_file or count == _MAX_EMPTY_ENTRIES:
                return False
    except OSError:
        return False
    return True
