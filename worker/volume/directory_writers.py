"""The replicas that have written to this node's directories.

A directory has no record of its own. Without this log, managers that were restored to an older state could not learn
that a replica has used it since, once that replica has left the node.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.volume_copy import MAX_DIRECTORY_WRITERS, DirectoryWriter
from swarmpy.util.files import write_atomic

_FILE: Final = "directory-writers.json"
_log = structlog.get_logger()


class DirectoryWriterLog:
    """The latest task of each replica and directory, oldest first. The methods are thread-safe, and block."""

    def __init__(self, state_dir: Path) -> None:
        self._path, self._lock = state_dir / _FILE, threading.Lock()
        self.writers = self._read()

    def record(self, paths: Iterable[str], replica: str, task_id: str) -> None:
        new = [DirectoryWriter(path, replica, task_id) for path in sorted(paths) if not is_system_path(path)]
        with self._lock:
            if set(new).issubset(self.writers):
                return
            latest = {(writer.path, writer.replica) for writer in new}
            others = [writer for writer in self.writers if (writer.path, writer.replica) not in latest]
            self.writers = (*others, *new)[-MAX_DIRECTORY_WRITERS:]
            try:
                write_atomic(self._path, msgspec.json.encode(self.writers))
            except SwarmError as error:  # a full disk must not keep the task from starting
                _log.warning("directory_writers_not_saved", error=error.message)

    def _read(self) -> tuple[DirectoryWriter, ...]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=tuple[DirectoryWriter, ...])
        except FileNotFoundError:
            return ()
        except (msgspec.DecodeError, OSError) as error:
            _log.error("directory_writers_corrupt", path=str(self._path), error=str(error))
            return ()
