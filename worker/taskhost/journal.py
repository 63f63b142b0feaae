"""The task host's write-ahead journal: an append-only file of JSON lines, written before any response is sent.

Record kinds are `start` (id, pid, start_time, at, boot), `exit` (id, status, lost, at), `forget` (id), and `probe` and
`probed` (pid, start_time, boot). The last two let a new task host kill the probes of one that died.
"""

# pathlib is avoided to save memory in this process.

from __future__ import annotations

import errno
import json
import os

from swarmpy.daemon.state import sync_directory
from swarmpy.linux.json_lines import log_line

TYPE_CHECKING = False  # avoids importing `typing` at run time, to save memory
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

Record = dict[str, object]

UNSYNCED_KINDS = ("probe", "probed")  # these records need no fsync: they are irrelevant after a reboot
COMPACT_MIN_LINES = 1000
COMPACT_RATIO = 4


class Journal:
    """The task host's open journal file. The next successful commit writes any queued records first."""

    def __init__(
        self,
        path: str,
        fd: int,
        size: int,
        lines: int,
        *,
        write: Callable[[int, bytes], int] = os.write,
        sync: Callable[[int], None] = os.fdatasync,
    ) -> None:
        self._path = path
        self._fd = fd
        self._size = size
        self._lines = lines
        self._write = write
        self._sync = sync
        self._pending: list[Record] = []
        self._compact_threshold = COMPACT_MIN_LINES
        self._torn = False

    @property
    def has_pending(self) -> bool:
        """Whether there are pending records."""
        return bool(self._pending)

    def enqueue(self, record: Record) -> None:
        """Queue `record` for the next successful commit."""
        self._pending.append(record)

    def commit(self, records: Sequence[Record] = ()) -> None:
        """Append the pending records and then `records` in one write. Sync, unless all are probe records.

        Raises:
            OSError: nothing was written. Pending records stay queued; `records` are not queued.
        """
        batch = [*self._pending, *records]
        if not batch:
            return
        # If a partial line could not be truncated, terminate it so that it does not corrupt the next record.
        block = (b"\n" if self._torn else b"") + _encode(batch)
        try:
            if self._write(self._fd, block) != len(block):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._path)
            if not all(record["kind"] in UNSYNCED_KINDS for record in batch):
                self._sync(self._fd)
        except OSError:
            self._roll_back()
            raise
        self._size += len(block)
        self._lines += len(batch)
        self._torn = False
        self._pending.clear()

    def _roll_back(self) -> None:
        try:
            os.ftruncate(self._fd, self._size)
        except OSError:
            self._torn = True

    def needs_compaction(self, live: int) -> bool:
        """Return whether compacting to `live` records would shrink the file substantially."""
        return self._lines >= self._compact_threshold and self._lines > COMPACT_RATIO * live

    def rewrite(self, records: Sequence[Record]) -> None:
        """Atomically replace the file with `records`, which supersede all written and pending records.

        Raises:
            OSError: the new file could not be written; the old one stays in use.
        """
        temporary = self._path + ".new"
        block = _encode(records)
        # Raise the threshold first, so that a failure on a full disk is not retried in every loop iteration.
        self._compact_threshold = 2 * self._lines
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o600)
        try:
            if block and self._write(fd, block) != len(block):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), temporary)
            self._sync(fd)
            os.rename(temporary, self._path)
        except OSError:
            os.close(fd)
            raise
        os.close(self._fd)
        self._fd, self._size, self._lines = fd, len(block), len(records)
        self._compact_threshold = COMPACT_MIN_LINES
        self._torn = False
        self._pending.clear()
        sync_directory(os.path.dirname(self._path))

    def close(self) -> None:
        os.close(self._fd)


def open_journal(path: str) -> tuple[Journal, list[Record]]:
    """Open or create the journal, and return it with its records.

    An unterminated last line is from an interrupted write that was never acknowledged, and is dropped. Other corrupt
    lines are skipped, because the remaining tasks still run, and a copy of the damaged file is kept.
    """
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    content = b""
    while chunk := os.read(fd, 1 << 20):
        content += chunk
    complete = content[: content.rfind(b"\n") + 1]
    if len(complete) != len(content):
        os.ftruncate(fd, len(complete))
    records, damaged = _decode(complete)
    if damaged:
        backup = f"{path}.damaged"
        with open(backup, "wb") as copy:
            copy.write(content)
        log_line(f"task host: skipped {damaged} corrupt lines in {path}; a copy is saved as {backup}")
    sync_directory(os.path.dirname(path))
    return Journal(path, fd, len(complete), len(records) + damaged), records


def _encode(records: Iterable[Record]) -> bytes:
    return b"".join(json.dumps(record, separators=(",", ":")).encode() + b"\n" for record in records)


def _decode(content: bytes) -> tuple[list[Record], int]:
    records, damaged = [], 0
    for line in content.splitlines():
        try:
            record = json.loads(line)
        except (ValueError, RecursionError):
            record = None
        if isinstance(record, dict):
            records.append(record)
        else:
            damaged += 1
    return records, damaged
