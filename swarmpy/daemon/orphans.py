"""The exit statuses of tasks that swarmpyd reaped because their parent process, the task host, had been killed."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import json
import os

from swarmpy.daemon.state import write_atomically

MAX_RECORDS = 10_000


class OrphanedTaskExitLog:
    """The latest 10,000 exit records of orphaned tasks, persisted to a file so that they survive a restart.

    The file is not synced, because it is meaningless after a reboot.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._exits: dict[tuple[int, int], dict[str, object]] = {}
        self._lines = 0
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            for line in file:
                with contextlib.suppress(ValueError, KeyError, TypeError):
                    self._store(json.loads(line))
                self._lines += 1

    def add(self, pid: int, start_time: int, status: int, at_s: float) -> None:
        """Record one exit; `status` is a wait status and `at_s` a Unix timestamp."""
        record: dict[str, object] = {"pid": pid, "start_time": start_time, "status": status, "at": at_s}
        self._store(record)
        # On a full disk the record is kept in memory only.
        with contextlib.suppress(OSError):
            self._lines += 1
            if self._lines > 2 * MAX_RECORDS:
                lines = b"".join(json.dumps(exit_).encode() + b"\n" for exit_ in self._exits.values())
                write_atomically(self._path, lines, sync=False)
                self._lines = len(self._exits)
            else:
                fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
                try:
                    os.write(fd, json.dumps(record).encode() + b"\n")
                finally:
                    os.close(fd)

    def find(self, pids: set[int] | None) -> list[dict[str, object]]:
        """Return the exits of these pids, or all of them."""
        return [exit_ for exit_ in self._exits.values() if pids is None or exit_["pid"] in pids]

    def _store(self, record: dict[str, object]) -> None:
        pid, start_time = record["pid"], record["start_time"]
        if not isinstance(pid, int) or not isinstance(start_time, int):
            raise TypeError("not an exit record")
        self._exits[pid, start_time] = record
        while len(self._exits) > MAX_RECORDS:
            del self._exits[next(iter(self._exits))]
