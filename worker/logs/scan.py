"""A search of many tasks' log files, merged in time order. Runs in a subprocess.

Files are read in blocks, and only where their times fit the search. A log is opened when the merge reaches its first
line, so memory depends on how many tasks ran at once, and not on how many are kept.
"""

from __future__ import annotations

import heapq
import math
import os
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.logs.long_lines import is_partial_line
from swarmpy.model.logs.search import FoundLine, LoggedTask, LogQuery, paginate
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.matching import MIN_FRAGMENT_ROW_BYTES, LineFilter
from swarmpy.worker.logs.stored_file import OpenLogFile, open_newest_first

MAX_WHOLE_LINE_BYTES: Final = 256 * 1024
"""A line that takes more space in its file may be searched in pieces."""
_PROBE_BYTES: Final = 2 * 1024
_MIN_BLOCK_BYTES: Final = 32 * 1024
_MAX_BLOCK_BYTES: Final = 256 * 1024
_ALL_BLOCKS_BYTES: Final = 8 << 20


class SearchedLog(Model, frozen=True):
    """A log to search. It is in the first of `directories` that has files, since it may be moved at any time."""

    task: LoggedTask
    directories: tuple[str, ...]
    first_at: float = 0.0
    last_at: float = math.inf
    is_removed: bool = False


class ScanJob(Model, frozen=True):
    query: LogQuery
    logs: tuple[SearchedLog, ...]


def scan_from_file(descriptor: int) -> Iterator[bytes | str]:
    """Run the `ScanJob` in a file. Yield its encoded pages, and then a message if some logs were unreadable."""
    with os.fdopen(descriptor, "rb") as file:
        job = msgspec.msgpack.decode(file.read(), type=ScanJob)
    scanner, tasks = LogScanner(job), {log.task.id: log.task for log in job.logs}
    yield from map(msgspec.msgpack.encode, paginate((line, tasks[line.task_id]) for line in scanner.lines()))
    for task_id, error in list(scanner.unreadable.items())[:1]:
        yield f"cannot read {len(scanner.unreadable)} log(s), such as that of task {task_id}: {error}"


class LogScanner:
    """One search. `unreadable` has the error of each task whose log could not be read to the end."""

    def __init__(self, job: ScanJob) -> None:
        self._query, self._logs = job.query, job.logs
        self._until = job.query.until or math.inf
        self._filter = LineFilter(job.query.grep)
        self._block_bytes = min(max(_ALL_BLOCKS_BYTES // max(len(job.logs), 1), _MIN_BLOCK_BYTES), _MAX_BLOCK_BYTES)
        self.unreadable: dict[str, str] = {}

    def lines(self) -> Iterator[FoundLine]:
        """Yield the result in time order. With `last`, it has at least those lines."""
        query = self._query
        if query.tail is None:
            return self._merge(self._logs, query.since) if query.last is None else self._tail(self._logs, query.last)
        groups: defaultdict[str, list[SearchedLog]] = defaultdict(list)
        for log in self._logs:
            groups[f"{log.task.stack}/{log.task.service}" if log.is_removed else log.task.id].append(log)
        tails = (self._tail(group, query.tail) for group in groups.values())
        return heapq.merge(*tails, key=lambda line: line.at)

    def _merge(self, logs: Iterable[SearchedLog], since: float) -> Iterator[FoundLine]:
        # Each entry has a log's next line or, until the log is opened, None with the time of its first line.
        heap: list[tuple[float, str, FoundLine | None, Iterator[FoundLine]]] = [
            (log.first_at, log.task.id, None, chain.from_iterable(self._blocks(log, since))) for log in logs
        ]
        heapq.heapify(heap)
        while heap:
            _, task_id, line, rest = heap[0]
            if line is not None:
                yield line
            if (line := next(rest, None)) is None:
                heapq.heappop(heap)
            else:
                heapq.heapreplace(heap, (line.at, task_id, line, rest))

    def _tail(self, logs: Sequence[SearchedLog], count: int) -> Iterator[FoundLine]:
        """Yield the last `count` lines of the logs together: all that follow the end of the line before them."""
        if not count:
            return
        cutoff = self._find_cutoff(logs, count)
        if cutoff is None:
            yield from self._merge(logs, self._query.since)
            return
        at, wanted = cutoff
        lines = self._merge(logs, at)
        tied: list[FoundLine] = []
        later = None
        for line in lines:
            if line.at > at:
                later = line
                break
            tied.append(line)
        ends = [index for index, line in enumerate(tied) if not is_partial_line(line.data)]
        yield from tied[ends[-wanted - 1] + 1 :] if len(ends) > wanted else tied
        if later is not None:
            yield later
            yield from lines

    def _find_cutoff(self, logs: Sequence[SearchedLog], count: int) -> tuple[float, int] | None:
        """Return when the line before the last `count` ended, and how many of those ended at that same time.

        Return None if there are no more than `count` lines.
        """
        newest: list[tuple[float, int]] = []  # a heap of times, each with a number of lines
        total = 0
        for log in sorted(logs, key=lambda log: log.last_at, reverse=True):
            if total > count and log.last_at < newest[0][0]:
                break
            with closing(self._blocks(log, self._query.since, backwards=True)) as blocks:
                for lines in blocks:
                    for entry in Counter(line.at for line in lines if not is_partial_line(line.data)).items():
                        heapq.heappush(newest, entry)
                        total += entry[1]
                    while newest and total - newest[0][1] > count:
                        total -= heapq.heappop(newest)[1]
                    if total > count and lines and lines[0].at <= newest[0][0]:
                        break
        if total <= count:
            return None
        at = newest[0][0]
        return at, count - sum(number for time, number in newest if time > at)

    def _blocks(self, log: SearchedLog, since: float, *, backwards: bool = False) -> Generator[list[FoundLine]]:
        """Yield the matching lines of a log, block by block."""
        task_id, until = log.task.id, self._until
        since = max(since, self._query.task_since.get(task_id, 0.0))
        if log.last_at < since or log.first_at > until:
            return
        try:
            with ExitStack() as stack:
                files = _open_files(log, stack)
                for file in files if backwards else reversed(files):
                    for block in self._read(file, since, backwards=backwards):
                        yield [
                            FoundLine(line.at, task_id, line.stream is Stream.STDERR, line.data)
                            for line in self._filter.in_block(block, file.layout.decode)
                            if since <= line.at <= until
                        ]
        except OSError as error:
            self.unreadable[task_id] = error.strerror or str(error)

    def _read(self, file: OpenLogFile, since: float, *, backwards: bool) -> Iterator[bytes]:
        """Yield the blocks of a file that may have lines from `since` to the search's end."""
        size, step = file.size, self._block_bytes
        low = file.find(since)[0] if since else 0
        high = size if self._until == math.inf else file.find(math.nextafter(self._until, math.inf))[1]
        # Blocks start at fixed offsets, so that a line is cut in the same way in every pass.
        offsets = range(max(low - MAX_WHOLE_LINE_BYTES, 0) // step * step, high, step)
        for offset in reversed(offsets) if backwards else offsets:
            if (end := _line_boundary(file, offset + step, size)) > low:
                start = _line_boundary(file, offset, size)
                yield file.read(start, max(end - start, 0))


def _open_files(log: SearchedLog, stack: ExitStack) -> list[OpenLogFile]:
    """Open a log's files, newest first."""
    for directory in map(Path, log.directories):
        files = [stack.enter_context(closing(file)) for file in open_newest_first(directory)]
        if files and directory.exists():  # otherwise it was moved, and some files may have been missed
            return files
    return []


def _line_boundary(file: OpenLogFile, offset: int, size: int) -> int:
    """Return the start of a row at or after `offset`. If one is near, it follows a row too short to be a fragment."""
    if not 0 < offset < size:
        return min(offset, size)
    for probe_bytes in (_PROBE_BYTES, MAX_WHOLE_LINE_BYTES):
        data = file.read(offset, min(probe_bytes, size - offset))
        newline = data.find(b"\n")
        while newline >= 0 and (following := data.find(b"\n", newline + 1)) >= 0:
            if following - newline < MIN_FRAGMENT_ROW_BYTES:
                return offset + following + 1
            newline = following
        if offset + len(data) == size:
            return size
    return offset + (newline + 1 or len(data))
