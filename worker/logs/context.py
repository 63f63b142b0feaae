"""Selection of the lines around a search's matches, as with grep's -A and -B. Sans-IO.

Whether a line is selected depends only on the lines near it. So a reader can start anywhere in a log: it first feeds
`lookback_lines` earlier lines to the selector, and discards the result. In this example, a follower continues where a
search ended, with one line of context on each side of a match `M`:

    log         a M b c d | M e f       a search ended at the bar
    search      a M b                   `d` is held back, in case a match follows
    follow      . . .   d   M e         the dots are dropped, since the search has sent them
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from swarmpy.model.logs.search import LogContext
from swarmpy.worker.logs.format import LogLine

MAX_HELD_BYTES: Final = 1 << 20


class GroupStart(LogLine, frozen=True):
    """A selected line that does not directly follow another selected line of its log."""


class ContextWindow:
    """Selects the matches and their context from consecutive lines of one log."""

    def __init__(self, context: LogContext) -> None:
        self._context = context
        self._held: deque[LogLine] = deque()
        self._held_bytes = 0
        self._after_left = 0
        self._has_gap = True

    @property
    def lookback_lines(self) -> int:
        return self._context.before + self._context.after + 1

    @property
    def is_open(self) -> bool:
        """Whether the next line is selected even if it does not match."""
        return self._after_left > 0

    def feed(self, lines: Iterable[tuple[LogLine, bool]]) -> list[LogLine]:
        """Take the next lines, each with whether it matches, and return those that are now known to be selected."""
        selected: list[LogLine] = []
        for line, is_match in lines:
            if is_match:
                first, *rest = (*self._held, line)
                selected += (GroupStart(first.at, first.stream, first.data) if self._has_gap else first, *rest)
                self._held.clear()
                self._held_bytes, self._after_left, self._has_gap = 0, self._context.after, False
            elif self._after_left:
                selected.append(line)
                self._after_left -= 1
            else:
                self._hold(line)
        return selected

    def _hold(self, line: LogLine) -> None:
        self._held.append(line)
        self._held_bytes += len(line.data)
        while len(self._held) > self._context.before or self._held_bytes > MAX_HELD_BYTES:
            self._held_bytes -= len(self._held.popleft().data)
            self._has_gap = True
