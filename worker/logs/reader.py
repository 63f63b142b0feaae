"""Reading of a task's log files: a cursor with tail and time filters, across rotations, and its thread."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.stored_file import BLOCK_BYTES, LogRowBlock, OpenLogFile, open_newest_first

MAX_BATCH_LINES: Final = 256
"""Maximum lines per batch. The event loop needs about a millisecond for this many."""
_NO_END: Final = math.inf
_MAX_FRAGMENT_GAP_BYTES: Final = 16 * BLOCK_BYTES
"""Fragments of a long line are written consecutively, so rows further apart than this belong to different lines."""

_T = TypeVar("_T")


class LogTailCounter:
    """Consumes rows from newest to oldest until it has seen the start of each of the last `count` lines.

    A long line spans several rows, between which there may be rows of the other stream (stdout or stderr). `skip`
    counts, per stream, the consumed rows that do not belong to the last `count` lines.
    """

    def __init__(self, count: int) -> None:
        self._missing = count
        self._seen_streams: set[Stream] = set()
        self._within: set[Stream] = set()
        self.skip: Counter[Stream] = Counter()

    @property
    def has_all(self) -> bool:
        """Whether `count` lines have been seen. The first row of the oldest line may not have been reached yet."""
        return self._missing == 0

    @property
    def done(self) -> bool:
        return self.has_all and not self._within

    def feed(self, row: LogLine) -> None:
        stream = row.stream
        if row.ends_line or stream not in self._seen_streams:
            self._seen_streams.add(stream)
            if self._missing:
                self._missing -= 1
                self._within.add(stream)
            else:
                self._within.discard(stream)
        if stream not in self._within:
            self.skip[stream] += 1


class LogCursor:
    """A position in a task's log. `read` advances it. Call `close` when done, or use it as a context manager.

    It can be pickled. The copy continues from the same position, or restarts an unfinished initial seek.

    Files are identified by inode, so rotation neither loses nor repeats lines. If the current file is rotated out,
    reading continues with the oldest remaining one. A pickled copy also checks the time of the file's first row,
    because the inode may be reused while the file is not open.
    """

    def __init__(self, directory: Path, *, tail: int | None = None, since: float = 0.0, until: float = _NO_END) -> None:
        """
        Args:
            directory: the task's `logs` directory, which need not exist yet.
            tail: start this many lines before `until`; None starts at the beginning.
            since, until: Unix times; lines outside this range are skipped.
        """
        self._directory = directory
        self._since = since
        self._until = until
        self._file: OpenLogFile | None = None
        self._offset = 0
        self._skip: Counter[Stream] = Counter()
        self._older: set[Stream] = set()
        self._tail = tail
        self._is_positioned = False
        self._search = self._find_tail(tail) if tail is not None else self._find_time() if since else iter(())
        self.ended = False

    def __getstate__(self) -> dict[str, object]:
        if not self._is_positioned:
            return {"tail": self._tail, "since": self._since, "until": self._until, "directory": self._directory}
        known = (self._file.inode, self._file.first_timestamp()) if self._file is not None else None
        return {**vars(self), "_file": None, "_search": iter(()), "known": known}

    def __setstate__(self, state: dict[str, Any]) -> None:
        if "directory" in state:
            self.__init__(**state)  # type: ignore[misc]  # the initial seek was unfinished, so start it again
            return
        known, offset = state.pop("known"), state["_offset"]
        vars(self).update(state)
        for file in open_newest_first(self._directory) if known is not None else ():
            self._seek(file, 0)  # the loop ends on the oldest file if the cursor's file is gone
            if (file.inode, file.first_timestamp()) == known:
                self._offset = offset
                return

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._seek(None, 0)

    def move_to(self, directory: Path) -> bool:
        """Point the cursor at the directory in which the log now is. Return whether that directory has changed."""
        previous, self._directory = self._directory, directory
        return previous != directory

    def read(self) -> list[LogLine] | None:
        """Read one more block and return its matching lines, possibly none.

        Return None at the current end of the log; `ended` is set if `until` has been passed.
        """
        for _ in self._search:
            return []
        self._is_positioned = True
        if self.ended or (self._file is None and not self._advance_file(None)):
            return None
        assert self._file is not None, "a file must be open after advancing"
        block = self._file.read_after(min(self._offset, self._file.size))
        if block.end == block.start:
            return [] if self._advance_file(self._file) else None
        self._offset = block.end
        return list(self._filter_rows(block.rows, self._file))

    def _filter_rows(self, rows: list[bytes], file: OpenLogFile) -> Iterator[LogLine]:
        for row in rows:
            line = file.layout.decode(row)
            if line is None:
                continue
            if self._skip and self._skip[line.stream]:
                self._skip[line.stream] -= 1
            elif line.at > self._until:
                self.ended = True
                return
            elif line.at < self._since or line.stream in self._older:
                (self._older.add if line.is_fragment else self._older.discard)(line.stream)
            else:
                yield line

    def _seek(self, file: OpenLogFile | None, offset: int) -> None:
        if self._file is not None and self._file is not file:
            self._file.close()
        self._file, self._offset = file, offset

    def _advance_file(self, file: OpenLogFile | None) -> bool:
        """Move the cursor from the fully read `file` to the next newer file, or to the oldest file if `file` is None.

        Return False if there is no such file yet.
        """
        next_file: OpenLogFile | None = None
        for newer in open_newest_first(self._directory):
            if file is not None and newer.inode == file.inode:
                newer.close()
                break
            if next_file is not None:
                next_file.close()
            next_file = newer
        if next_file is None:
            return False
        if file is not None and file.read_after(self._offset).rows:  # rows added between our read and the rotation
            next_file.close()
            return True
        self._seek(next_file, 0)
        return True

    def _find_time(self) -> Iterator[None]:
        """Seek to the first line at or after `since`, or to less than a block before it."""
        for file in open_newest_first(self._directory):
            self._seek(file, 0)
            first_at = file.first_timestamp()
            if first_at is not None and first_at < self._since:
                self._offset, _ = file.find(self._since)
                return
            yield

    def _find_tail(self, count: int) -> Iterator[None]:
        """Seek to the block where the `count`-th line from the end starts, and count the earlier rows to skip."""
        tail = LogTailCounter(count)
        self._skip = tail.skip
        gap_bytes, is_old = 0, False
        for file, block in self._iter_blocks_backwards():
            if tail.done or gap_bytes > _MAX_FRAGMENT_GAP_BYTES or is_old:
                return
            for row in reversed(block.rows):
                line = file.layout.decode(row)
                if line is not None and line.at <= self._until:
                    tail.feed(line)
                    is_old = line.at < self._since
            if tail.has_all:
                gap_bytes += BLOCK_BYTES
            yield

    def _iter_blocks_backwards(self) -> Iterator[tuple[OpenLogFile, LogRowBlock]]:
        """Yield the log's blocks backwards from `until`. While a block is yielded, the cursor is at its end."""
        for file in open_newest_first(self._directory):
            end = file.size if self._until == _NO_END else file.find(math.nextafter(self._until, _NO_END))[1]
            block = file.read_before(end)
            self._seek(file, block.end)
            while block.end > 0:
                yield file, block
                self._seek(file, block.start)
                block = file.read_before(block.start)


def read_remaining(cursor: LogCursor) -> Iterator[list[tuple[float, int, bytes]] | LogCursor]:
    """Yield the remaining lines as batches of plain tuples, then the cursor itself. Runs in a subprocess."""
    with cursor:
        while (lines := cursor.read()) is not None:
            for start in range(0, len(lines), MAX_BATCH_LINES):
                yield [(line.at, line.stream.value, line.data) for line in lines[start : start + MAX_BATCH_LINES]]
        yield cursor


class LogReadExecutor:
    """A single thread shared by all log readers. After each job, the event loop runs once before the next job starts.

    If two threads were busy, the event loop would have to wait for the GIL after each of its system calls.
    """

    def __init__(self, thread: Executor | None = None) -> None:
        self._thread = thread or ThreadPoolExecutor(1, thread_name_prefix="logs")
        self._lock = asyncio.Lock()

    async def run(self, work: Callable[[], _T]) -> _T:
        """Run `work` in the thread and return its result. It should take at most a millisecond or two."""
        async with self._lock:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def submit(self, work: Callable[[], None]) -> None:
        """Queue `work` after the job in progress, without waiting for it."""
        self._thread.submit(work)
