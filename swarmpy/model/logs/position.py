"""A reader's position in a task's log, used to resume an interrupted stream."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

START_OF_LOG: Final = 1.0
"""A non-zero timestamp that precedes every log line."""


class LogCursor:
    """A log cursor: a Unix timestamp and a line count, since many lines can share one timestamp."""

    __slots__ = ("_at", "_count", "_duplicates_left", "_start_at")

    def __init__(self, begins_at: float = 0.0) -> None:
        """Create a cursor.

        Args:
            begins_at: a start time that overrides the one in the reader's request; 0 for no override.
        """
        self._start_at = begins_at
        self._at = 0.0
        self._count = 0  # lines already received with timestamp `_at`
        self._duplicates_left: int | None = None  # how many of those lines a replay has yet to repeat

    @property
    def since(self) -> float:
        """The timestamp to resume from, or 0 to use the one in the reader's request."""
        return self._at or self._start_at

    def prepare_replay(self) -> None:
        """Prepare for the stream to be replayed from `since`."""
        self._duplicates_left = self._count if self._at else None

    def count_duplicates(self, times: Sequence[float]) -> int:
        """Return how many of the next lines, given by their timestamps, are duplicates."""
        for number, at in enumerate(times):
            if self._duplicates_left is None or at > self._at or (at == self._at and not self._duplicates_left):
                self._duplicates_left = None
                return number
            if at == self._at:
                self._duplicates_left -= 1
        return len(times)

    def advance(self, times: Sequence[float]) -> None:
        """Advance the cursor past the lines with these timestamps."""
        last = times[-1]
        same_time_count = next((number for number, at in enumerate(reversed(times)) if at != last), len(times))
        is_same_time = same_time_count == len(times) and last == self._at
        self._at, self._count = last, same_time_count + (self._count if is_same_time else 0)
