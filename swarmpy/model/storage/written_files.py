"""The kinds of files that a task writes. RUNTIME files are cleared before a restart, and all others are kept. Pure.

    kind        examples                                   counts as data
    RUNTIME     /run/app/lock, tmp/pids/server.pid         no
    DISPOSABLE  logs/app.log, __pycache__/app.pyc          no
    TEMPORARY   /tmp/sess_1f3a, but not /tmp/topics/0      no, but it may be data
    DATABASE    notes.sqlite3, pgdata/PG_VERSION           always
    OTHER       uploads/photo.jpg, a key, a settings file  unless it was written during a start

`engines.py` has the tables of names. Paths are those in the container.
"""

from __future__ import annotations

import enum
import posixpath
import re
import stat
from typing import Final, NamedTuple

from swarmpy.model.storage.engines import (
    DATABASE_MARKERS,
    DATABASE_SUFFIXES,
    JOURNAL_SUFFIXES,
    THUMBNAIL_CACHE,
    is_disposable_file,
    is_in_disposable,
)

RUNTIME_DIRECTORIES: Final = ("/run/", "/var/run/", "/var/lock/")
"""The directories that a program expects to be empty after a boot."""
TMP: Final = "/tmp/"
DEFAULT_START_S: Final = 5.0
"""How long the start of a task lasts if it has neither a check nor a port."""
MAX_FAILED_STARTS: Final = 3
"""After this many failed starts in a row, the files that may be the cause are set aside."""
_MAX_PID_FILE_BYTES: Final = 1024
_PID_FILE: Final = re.compile(r".*\.(pid|sock\.lock)|pid|pidfile|RUNNING_PID|\.X[0-9]+-lock")
_LOG_SEGMENT: Final = re.compile(r"[0-9]+\.log")  # Kafka's topics, for example


class FileKind(enum.Enum):
    RUNTIME = enum.auto()
    DISPOSABLE = enum.auto()
    TEMPORARY = enum.auto()
    DATABASE = enum.auto()
    OTHER = enum.auto()


class StartPeriod(NamedTuple):
    """The start of a task: from its preparation until it first listens on a port or passes a check.

    `ended_ns` is None if that has not happened. Times are Unix times, comparable with those of files.
    """

    began_ns: int
    ended_ns: int | None = None

    def covers(self, changed_ns: int) -> bool:
        """Return whether a file with this `st_ctime_ns` was written during the start."""
        return self.began_ns <= changed_ns and not self.precedes(changed_ns)

    def precedes(self, changed_ns: int) -> bool:
        """Return whether a file with this `st_ctime_ns` was written after the start."""
        return self.ended_ns is not None and changed_ns >= self.ended_ns


def is_process_file(name: str, mode: int, size_bytes: int) -> bool:
    """Return whether a file is a PID file or a socket, which means nothing once its process has exited."""
    if stat.S_ISLNK(mode):
        return name == "SingletonLock"  # Chrome's link to its host and PID, which blocks it under any other hostname
    is_small_file = stat.S_ISREG(mode) and size_bytes <= _MAX_PID_FILE_BYTES
    return stat.S_ISSOCK(mode) or (is_small_file and _PID_FILE.fullmatch(name) is not None)


def is_in_cache(path: str) -> bool:
    """Return whether a path is in a directory for logs or caches. `/tmp` is none, since brokers keep data there."""
    return is_in_disposable(path[len(TMP) - 1 :] if path.startswith(TMP) else path) or "/hsperfdata_" in path


def classify(path: str, mode: int = stat.S_IFREG, size_bytes: int = 0, *, is_sqlite: bool = False) -> FileKind:
    """Return the kind of a file that a task has written.

    Args:
        is_sqlite: the file starts with `engines.SQLITE_HEADER`, or is the journal of such a file.
    """
    name = posixpath.basename(path)
    if path.startswith(RUNTIME_DIRECTORIES) or is_process_file(name, mode, size_bytes):
        return FileKind.RUNTIME
    if is_in_cache(path):
        return FileKind.DISPOSABLE
    if is_sqlite or _has_database_name(name):
        return FileKind.DATABASE
    is_shell_history = name.startswith(".") and name.endswith("_history")  # `service exec` leaves these behind
    is_disposable = is_shell_history or (is_disposable_file(name) and not _LOG_SEGMENT.fullmatch(name))
    if is_disposable or stat.S_ISFIFO(mode) or (path.startswith(TMP) and not size_bytes):
        return FileKind.DISPOSABLE
    return FileKind.TEMPORARY if path == TMP + name else FileKind.OTHER


def _has_database_name(name: str) -> bool:
    database = next((name.removesuffix(suffix) for suffix in JOURNAL_SUFFIXES if name.endswith(suffix)), name)
    return name in DATABASE_MARKERS or (database.endswith(DATABASE_SUFFIXES) and name != THUMBNAIL_CACHE)
