"""A search of many tasks' log files, merged in time order. Runs in a subprocess.

Files are read in blocks, and only where their times fit the search. A log is opened when the merge reaches its first
line, so memory depends on how many tasks ran at once, and not on how many are kept.
"""

from __future__ import annotations

import heapq
import math
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from itertools import chain, dropwhile, takewhile
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.logs.long_lines import is_partial_line
from swarmpy.model.logs.search import FoundLine, LogContext, LoggedTask, LogQuery, paginate
from swarmpy.worker.logs.context import ContextWindow, GroupStart
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.matching import MIN_FRAGMENT_ROW_BYTES, LineFilter, whole_lines
from swarmpy.worker.logs.stored_file import OpenLogFile, open_newest_first

MAX_WHOLE_LINE_BYTES: Final = 256 * 1024
"""A line that takes more space in its file may be searched in pieces."""
_PROBE_BYTES: Final = 2 * 1024
_MIN_BLOCK_BYTES: Final = 32 * 1024
_MAX_BLOCK_BYTES: Final = 256 * 1024
_ALL_BLOCKS_BYTES: Final = 8 << 20


class SearchedLog(Model, frozen=True):
    """A log to search.

    The log may be moved at any time, so it is read from the first of `directories` that has files.
    """

    task: LoggedTask
    directories: tuple[str, ...]
    first_at: float = 0.0
    last_at: float = math.inf
    is_removed: bool = False


class ScanJob(Model, frozen=True):
    query: LogQuery
    logs: tuple[SearchedLog, ...]


@dataclass(frozen=True, slots=True)
class _Block:
    """The rows of a log file between two approximate offsets. `size` is the file's size when the search reached it."""

    file: OpenLogFile
    start: int
    end: int
    size: int

    def read(self) -> bytes:
        start, end = (_line_boundary(self.file, offset, self.size) for offset in (self.start, self.end))
        return self.file.read(start, max(end - start, 0))


@dataclass(slots=True)
class _Cutoff:
    """The point in one log at which `--tail` output starts.

    That is the time `at`, after the first `skipped` matches that have exactly that time.
    """

    at: float = 0.0
    skipped: int = 0

    def admits(self, match: LogLine) -> bool:
        """Return whether the log's next match is in the tail."""
        if match.at == self.at and self.skipped:
            self.skipped -= 1
            return False
        return match.at >= self.at


def scan_from_file(descriptor: int) -> Iterator[bytes | str]:
    """Run the `ScanJob` that is stored in the file `descriptor`.

    Yield encoded pages of results, and then a message if some logs were unreadable.
    """
    with os.fdopen(descriptor, "rb") as file:
        job = msgspec.msgpack.decode(file.read(), type=ScanJob)
    scanner, tasks = LogScanner(job), {log.task.id: log.task for log in job.logs}
    yield from map(msgspec.msgpack.encode, paginate((line, tasks[line.task_id]) for line in scanner.lines()))
    for task_id, error in list(scanner.unreadable.items())[:1]:
        yield f"cannot read {len(scanner.unreadable)} log(s), such as that of task {task_id}: {error}"


class LogScanner:
    """Runs one search over many tasks' logs.

    `unreadable` has the error for each task whose log could not be read to the end.
    """

    def __init__(self, job: ScanJob) -> None:
        self._query, self._logs = job.query, job.logs
        self._until = job.query.until or math.inf
        self._filter = LineFilter(job.query.grep, stderr_only=job.query.stderr_only)
        self._since = job.query.context.since if job.query.context else job.query.since
        self._block_bytes = min(max(_ALL_BLOCKS_BYTES // max(len(job.logs), 1), _MIN_BLOCK_BYTES), _MAX_BLOCK_BYTES)
        self.unreadable: dict[str, str] = {}

    def lines(self) -> Iterator[FoundLine]:
        """Yield the matching lines in time order. If the query sets `last`, yield at least that many of the newest."""
        query = self._query
        if query.tail is None:
            return self._all(self._logs) if query.last is None else self._tail(self._logs, query.last)
        groups: defaultdict[str, list[SearchedLog]] = defaultdict(list)
        for log in self._logs:
            groups[f"{log.task.stack}/{log.task.service}" if log.is_removed else log.task.id].append(log)
        tails = (self._tail(group, query.tail) for group in groups.values())
        return heapq.merge(*tails, key=lambda line: line.at)

    def _all(self, logs: Iterable[SearchedLog]) -> Iterator[FoundLine]:
        if (context := self._query.context) is None:
            return self._matches(logs, self._since)
        return self._merge(logs, lambda log: self._with_context(log, context, _Cutoff()))

    def _matches(self, logs: Iterable[SearchedLog], since: float) -> Iterator[FoundLine]:
        return self._merge(logs, lambda log: self._blocks(log, since))

    def _merge(
        self, logs: Iterable[SearchedLog], read: Callable[[SearchedLog], Iterator[list[FoundLine]]]
    ) -> Iterator[FoundLine]:
        # Each heap entry holds a log's next line. For a log that is not open yet, it holds None and the time of the
        # log's first line.
        heap: list[tuple[float, str, FoundLine | None, Iterator[FoundLine]]] = [
            (log.first_at, log.task.id, None, chain.from_iterable(read(log))) for log in logs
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
        """Yield the last `count` lines of all the logs combined. A line that is stored in fragments counts once."""
        if not count:
            return
        cutoff = self._find_cutoff(logs, count)
        if cutoff is None:
            yield from self._all(logs)
            return
        at, wanted = cutoff
        lines = self._matches(logs, at)
        tied: list[FoundLine] = []
        later = None
        for line in lines:
            if line.at > at:
                later = line
                break
            tied.append(line)
        ends = [index for index, line in enumerate(tied) if not is_partial_line(line.data)]
        first = ends[-wanted - 1] + 1 if len(ends) > wanted else 0
        if (context := self._query.context) is not None:
            skipped = Counter(line.task_id for line in tied[:first])
            yield from self._merge(
                logs, lambda log: self._with_context(log, context, _Cutoff(at, skipped[log.task.id]))
            )
            return
        yield from tied[first:]
        if later is not None:
            yield later
            yield from lines

    def _find_cutoff(self, logs: Sequence[SearchedLog], count: int) -> tuple[float, int] | None:
        """Find where the last `count` lines of the logs start.

        Return the timestamp of the line just before them, and how many of the `count` lines share that timestamp.
        Return None if the logs have no more than `count` lines.
        """
        newest: list[tuple[float, int]] = []  # a heap of times, each with a number of lines
        total = 0
        for log in sorted(logs, key=lambda log: log.last_at, reverse=True):
            if total > count and log.last_at < newest[0][0]:
                break
            with closing(self._blocks(log, self._since, backwards=True)) as blocks:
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
        if self._query.context is None:
            since = max(since, self._query.task_since.get(task_id, 0.0))
        with self._reading(log) as stack:
            files = self._open(log, since, stack)
            for file in reversed(files) if backwards else files:
                blocks = self._blocks_of(file, since)
                for block in reversed(blocks) if backwards else blocks:
                    yield [
                        FoundLine(line.at, task_id, line.stream is Stream.STDERR, line.data)
                        for line in self._filter.in_block(block.read(), file.layout.decode)
                        if since <= line.at <= until
                    ]

    def _with_context(self, log: SearchedLog, context: LogContext, cutoff: _Cutoff) -> Iterator[list[FoundLine]]:
        """Yield a log's matches from `cutoff` on, with their context. Only the blocks near a match are decoded."""
        task_id = log.task.id
        resume_at = self._query.task_since.get(task_id, self._query.since)
        start_at = max(cutoff.at or resume_at, self._since)
        with self._reading(log) as stack:
            files = self._open(log, start_at, stack)
            blocks = [block for file in files for block in self._blocks_of(file, self._since)]
            starts = {file: file.find(start_at)[0] - MAX_WHOLE_LINE_BYTES for file in files}
            window, next_index, follows_unread = ContextWindow(context), 0, False
            for index, block in enumerate(blocks):
                if block.end < starts[block.file]:
                    follows_unread = True  # the context of a match in this unread block may extend into the next block
                elif follows_unread or window.is_open or self._filter.in_block(block.read(), block.file.layout.decode):
                    first = self._look_back(blocks, range(next_index, index), window.lookback_lines)
                    if first > next_index:
                        window = ContextWindow(context)
                    for lines in map(self._marked_lines, blocks[first : index + 1]):
                        marked = [(line, is_match and cutoff.admits(line)) for line, is_match in lines]
                        sent = list(takewhile(lambda entry: entry[0].at < resume_at, marked))
                        window.feed(sent)
                        yield [_to_found_line(line, task_id) for line in window.feed(marked[len(sent) :])]
                    next_index, follows_unread = index + 1, False

    def _look_back(self, blocks: Sequence[_Block], skipped: range, count: int) -> int:
        """Return the index of the block at which the last `count` lines of the `skipped` blocks start.

        If those blocks have fewer lines, return the index of the first skipped block.
        """
        for index in reversed(skipped):
            count -= len(self._marked_lines(blocks[index]))
            if count <= 0:
                return index
        return skipped.start

    def _marked_lines(self, block: _Block) -> list[tuple[LogLine, bool]]:
        """Return a block's lines in the search's period, each with whether it matches."""
        data, decode = block.read(), block.file.layout.decode
        matches = set(self._filter.in_block(data, decode))
        lines = whole_lines(filter(None, map(decode, data.split(b"\n")[:-1])))
        return [(line, line in matches) for line in lines if self._since <= line.at <= self._until]

    @contextmanager
    def _reading(self, log: SearchedLog) -> Iterator[ExitStack]:
        """Yield an ExitStack for a log's open files. An OSError is recorded in `unreadable` instead of being raised."""
        try:
            with ExitStack() as stack:
                yield stack
        except OSError as error:
            self.unreadable[log.task.id] = error.strerror or str(error)

    def _open(self, log: SearchedLog, since: float, stack: ExitStack) -> list[OpenLogFile]:
        """Open a log's files, oldest first.

        Return an empty list if the log has no line between `since` and the search's end time.
        """
        return [] if log.last_at < since or log.first_at > self._until else _open_files(log, stack)[::-1]

    def _blocks_of(self, file: OpenLogFile, since: float) -> list[_Block]:
        """Return the blocks of a file that may have lines from `since` to the search's end."""
        size, step = file.size, self._block_bytes
        low = file.find(since)[0] if since else 0
        high = size if self._until == math.inf else file.find(math.nextafter(self._until, math.inf))[1]
        # Blocks start at fixed offsets, so that a long line is split at the same points each time the file is read.
        offsets = range(max(low - MAX_WHOLE_LINE_BYTES, 0) // step * step, high, step)
        wanted = dropwhile(lambda offset: _line_boundary(file, offset + step, size) <= low, offsets)
        return [_Block(file, offset, offset + step, size) for offset in wanted]


def _to_found_line(line: LogLine, task_id: str) -> FoundLine:
    return FoundLine(line.at, task_id, line.stream is Stream.STDERR, line.data, isinstance(line, GroupStart))


def _open_files(log: SearchedLog, stack: ExitStack) -> list[OpenLogFile]:
    """Open a log's files, newest first."""
    for directory in map(Path, log.directories):
        files = [stack.enter_context(closing(file)) for file in open_newest_first(directory)]
        if files and directory.exists():  # if the directory was moved meanwhile, some files may have been missed
            return files
    return []


def _line_boundary(file: OpenLogFile, offset: int, size: int) -> int:
    """Return the start of a row at or after `offset`.

    Prefer a nearby row that follows a short row, because a short row cannot be a fragment of a longer line.
    """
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
