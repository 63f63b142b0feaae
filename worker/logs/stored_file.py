"""Low-level reading of log files: blocks of whole rows in either direction, and binary search by time."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.worker.logs.layouts import LAYOUTS, LogFileFormat

BLOCK_BYTES: Final = 64 * 1024
_PROBE_BYTES: Final = 4 * 1024
_MAX_ROW_BYTES: Final = 1024 * 1024
"""A longer run of bytes without a newline is treated as corruption from a power failure."""


@dataclass(frozen=True, slots=True)
class LogRowBlock:
    """The rows between offsets `start` and `end` of a file, without their newlines."""

    start: int
    end: int
    rows: list[bytes]


class OpenLogFile:
    """An open log file, unaffected by renames. Positions in it are the byte offsets at which rows start."""

    def __init__(self, path: Path, layout: LogFileFormat) -> None:
        """Open a log file.

        Raises:
            FileNotFoundError: if the file does not exist or was rotated away.
        """
        self.layout = layout
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        self.inode = os.fstat(self._descriptor).st_ino

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    @property
    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def read(self, offset: int, size_bytes: int) -> bytes:
        return os.pread(self._descriptor, size_bytes, offset)

    def read_after(self, offset: int, size_bytes: int = BLOCK_BYTES) -> LogRowBlock:
        """Return the complete rows within `size_bytes` from `offset`. If there are none, read on until a row ends."""
        data = os.pread(self._descriptor, size_bytes, offset)
        while (last := data.rfind(b"\n")) < 0:
            if len(data) > _MAX_ROW_BYTES:
                return LogRowBlock(offset, offset + len(data), [])
            more = os.pread(self._descriptor, BLOCK_BYTES, offset + len(data))
            if not more:
                return LogRowBlock(offset, offset, [])
            data += more
        return LogRowBlock(offset, offset + last + 1, data[:last].split(b"\n"))

    def read_before(self, offset: int) -> LogRowBlock:
        """Return about `BLOCK_BYTES` of the complete rows just before `offset`, and at least one row if any exists."""
        start, data = offset, b""
        while start > 0:
            size = min(start, BLOCK_BYTES)
            start -= size
            data = os.pread(self._descriptor, size, start) + data
            whole = data[: data.rfind(b"\n") + 1]
            first = 0 if start == 0 else whole.find(b"\n") + 1
            if first < len(whole):
                return LogRowBlock(start + first, start + len(whole), whole[first:-1].split(b"\n"))
            if len(data) > _MAX_ROW_BYTES:
                return LogRowBlock(start, start + len(data), [])
        return LogRowBlock(0, 0, [])

    def find(self, timestamp: float) -> tuple[int, int]:
        """Return the offsets `(low, high)` between which the rows reach `timestamp`.

        Rows before `low` are older than `timestamp`, and rows from `high` on are not.

        Uses binary search, since timestamps increase within a log. The offsets end up about one block apart.
        """
        low, high = 0, self.size
        while high - low > BLOCK_BYTES:
            found = self._first_after((low + high) // 2)
            if found is None or found[0] >= high:
                break  # one long row, or corrupt rows
            if found[1] < timestamp:
                low = found[0]
            else:
                high = found[0]
        return low, high

    def first_timestamp(self) -> float | None:
        """Return the time of the first row; None if there is none."""
        found = self._first_time(self.read_after(0, _PROBE_BYTES))
        return None if found is None else found[1]

    def last_timestamp(self) -> float | None:
        """Return the time of the last valid row; None if there is none."""
        offset = self.size
        while offset > 0:
            block = self.read_before(offset)
            for row in reversed(block.rows):
                if (line := self.layout.decode(row)) is not None:
                    return line.at
            offset = block.start
        return None

    def _first_after(self, offset: int) -> tuple[int, float] | None:
        """Return the offset and time of the first row that starts after `offset`."""
        cut = self.read_after(offset, _PROBE_BYTES)
        if not cut.rows:
            return None
        row_start = offset + len(cut.rows[0]) + 1
        return self._first_time(
            LogRowBlock(row_start, cut.end, cut.rows[1:]) if cut.rows[1:] else self.read_after(row_start, _PROBE_BYTES)
        )

    def _first_time(self, block: LogRowBlock) -> tuple[int, float] | None:
        offset = block.start
        for row in block.rows:
            line = self.layout.decode(row)
            if line is not None:
                return offset, line.at
            offset += len(row) + 1
        return None


def list_oldest_first(directory: Path) -> list[Path]:
    """Return a log's files, oldest first. The log must not be rotated during the call."""
    files: list[Path] = []
    for layout in LAYOUTS:
        rotated = (path for path in directory.glob(f"{layout.file_name}.*") if path.suffix[1:].isdigit())
        files += sorted(rotated, key=lambda path: int(path.suffix[1:]), reverse=True)
        files += directory.glob(layout.file_name)
    return files


def open_newest_first(directory: Path) -> Iterator[OpenLogFile]:
    """Open and yield each file of a log once, newest first. The caller must close them.

    A concurrent rotation can make a file appear again under its new name, and the duplicate is skipped. No file is
    missed.
    """
    seen: set[int] = set()
    for layout in reversed(LAYOUTS):
        rotated = [path.suffix[1:] for path in directory.glob(f"{layout.file_name}.*")]
        oldest = max((int(number) for number in rotated if number.isdigit()), default=0)
        for number in range(oldest + 2):
            try:
                file = OpenLogFile(directory / (f"{layout.file_name}.{number}" if number else layout.file_name), layout)
            except FileNotFoundError:
                continue
            if file.inode in seen:
                file.close()
                continue
            seen.add(file.inode)
            yield file
