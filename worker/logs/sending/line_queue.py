"""The bounded queue between a task's output and its log driver. Sans-IO."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.worker.logs.format import LogLine, Stream

MIN_LINE_BYTES: Final = 64
"""The minimum size charged for a line, since even an empty one uses memory."""

BASE_BYTES: Final = 1024 * 1024
"""The queue size guaranteed to every task. In blocking mode, the task's output is not read beyond this size."""

TASK_BYTES: Final = 8 * BASE_BYTES
NODE_BYTES: Final = 32 * BASE_BYTES
"""The total queue size of a node's tasks up to which each queue may, by default, grow to `TASK_BYTES`."""

_OVERRUN_BYTES: Final = 16 * BASE_BYTES
"""The hard size limit of a queue in blocking mode. It is high because an exited task's output is read all at once."""


@dataclass(slots=True)
class LogQueueTotals:
    """Sums over all queues of a node, including those of tasks that have exited."""

    queued_bytes: int = 0
    dropped_lines: int = 0


@dataclass(frozen=True, slots=True)
class LogQueueLimits:
    """Queue limits from a task's log options. None means the default."""

    max_bytes: int | None = None
    max_lines: int | None = None


class LogLineQueue:
    """One task's lines that have not been sent yet, oldest first."""

    def __init__(self, limits: LogQueueLimits, totals: LogQueueTotals) -> None:
        self._max_bytes = limits.max_bytes
        self._max_lines = limits.max_lines or math.inf
        self._totals = totals
        self._lines: deque[LogLine] = deque()
        self._size_bytes = 0
        self.dropped_lines = 0

    def __len__(self) -> int:
        return len(self._lines)

    def __iter__(self) -> Iterator[LogLine]:
        return iter(self._lines)

    @property
    def is_full(self) -> bool:
        """Whether a writer in blocking mode should pause."""
        return self._size_bytes >= min(self._max_bytes or BASE_BYTES, BASE_BYTES) or len(self) >= self._max_lines

    def append(self, at: float, stream: Stream, pieces: Sequence[bytes], *, blocking: bool) -> None:
        """Queue lines, and drop those that exceed the limits. An empty queue takes a line of any size.

        Args:
            blocking: whether the caller stops reading the task's output while the queue is full. If so, much higher
                limits apply, so that the lines that the caller has already read are kept.
        """
        max_bytes, max_lines = self._capacity(blocking=blocking)
        before_bytes = self._size_bytes
        for index, piece in enumerate(pieces):
            size_bytes = self._size_bytes + max(len(piece), MIN_LINE_BYTES)
            if self._lines and (size_bytes > max_bytes or len(self._lines) >= max_lines):
                self._count_dropped(len(pieces) - index)
                break
            self._lines.append(LogLine(at, stream, piece))
            self._size_bytes = size_bytes
        self._totals.queued_bytes += self._size_bytes - before_bytes

    def remove(self, count: int) -> None:
        """Remove the oldest `count` lines after they have been sent."""
        size_bytes = sum(max(len(self._lines.popleft().data), MIN_LINE_BYTES) for _ in range(count))
        self._size_bytes -= size_bytes
        self._totals.queued_bytes -= size_bytes

    def drop(self, count: int) -> None:
        """Discard the oldest `count` lines without sending them, and count them as dropped."""
        self.remove(count)
        self._count_dropped(count)

    def _capacity(self, *, blocking: bool) -> tuple[int, float]:
        if blocking:
            return max(_OVERRUN_BYTES, self._max_bytes or 0), math.inf
        shared_bytes = NODE_BYTES - (self._totals.queued_bytes - self._size_bytes)
        return self._max_bytes or max(BASE_BYTES, min(TASK_BYTES, shared_bytes)), self._max_lines

    def _count_dropped(self, count: int) -> None:
        self.dropped_lines += count
        self._totals.dropped_lines += count
