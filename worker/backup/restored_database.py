"""The check that a restore test's server has opened the restored database, and has not initialized a new one.

An image initializes a database if it does not find one where it expects it, and the server is then healthy and empty.
So the files that identify a database are recorded before the start, and compared once the server is ready:

    before              after                                   result
    PG_VERSION          the same, and its directory has changed  the server has opened the restored files
    nothing             PG_VERSION                              the backup has no database, or lacks that file
    17/PG_VERSION       17/PG_VERSION and 18/PG_VERSION         the image looks for its data in another directory
    PG_VERSION          the same, and nothing has changed       the server keeps its data outside the volumes

The calls block, and may raise OSError.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from swarmpy.model.storage.engines import SERVER_MARKERS

_RECORD: Final = "restored-database.json"
"""The record's name. It is beside a volume's data, so the task cannot see it, and it is deleted with the volume."""
_SYSTEM_SCHEMA: Final = "mysql"
"""The directory without which the images of MySQL and MariaDB initialize a database, whatever other files there are."""
_MAX_DEPTH: Final = 3


def record_databases(data: Path) -> None:
    """Record the databases in a volume's restored files."""
    found = {str(path): (path.lstat().st_ino, path.parent.lstat().st_mtime_ns) for path in _markers(data)}
    data.with_name(_RECORD).write_text(json.dumps(found))


def find_problem(volumes: Iterable[Path]) -> str:
    """Return how a ready server is known not to use the restored files in these data directories; empty if it does."""
    is_opened = False
    for data in volumes:
        restored = json.loads(data.with_name(_RECORD).read_text())
        for path in _markers(data):
            inode, modified_ns = restored.get(str(path), (None, 0))
            if path.lstat().st_ino != inode:
                return f"the image initialized a new database, because the backup has no {path.relative_to(data)}"
            is_opened |= path.parent.lstat().st_mtime_ns != modified_ns  # a server creates its lock or temporary files
    return "" if is_opened else "the server started without the restored files, so its data is not in the backup"


def _markers(data: Path) -> Iterator[Path]:
    """Yield the files that identify the databases in a volume. Links are not followed."""
    for directory, children, files in os.walk(data):
        if names := SERVER_MARKERS.intersection(files):
            yield from (Path(directory, name) for name in sorted({*names, *({_SYSTEM_SCHEMA} & {*children})}))
        if names or len(Path(directory).relative_to(data).parts) >= _MAX_DEPTH:
            children.clear()
