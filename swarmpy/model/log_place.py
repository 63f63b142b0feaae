"""A reader's position in a task's log, used to resume an interrupted stream."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

BEGINNING: Final = 1.0
"""A non-zero timestamp that precedes every log line."""


class LogPlace:
    """A log cursor: a Unix timestamp and a line count, since many lines can share one timestamp."""

    __slots__ = ("_at", "_begins_at", "_count", "_repeated")

    def __init__(self, begins_at: float = 0.0) -> None:
        """Create a cursor.

        Args:
            begins_at: a start time that overrides the one in the reader's request; 0 for no override.
        """
        self._begins_at = begins_at
        self._at = 0.0
        self._count = 0  # lines already received with timestamp `_at`
        self._repeated: int | None = None  # how many of those are yet to be sent again

    @property
    def since(self) -> float:
        """The timestamp to resume from, or 0 to use the one in the reader's request."""
        return self._at or self._begins_at

    def ask_again(self) -> None:
        """Prepare for the stream to be replayed from `since`."""
        self._repeated = self._count if self._at else None

    def known(self, times: Sequence[float]) -> int:
        """Return how many of the next lines, given by their timestamps, are duplicates."""
        for number, at in enumerate(times):
            if self._repeated is None or at > self._at or (at == self._at and not self._repeated):
                self._repeated = None
                return number
            if at == self._at:
                self._repeated -= 1
        return len(times)

    def move(self, times: Sequence[float]) -> None:
        """Advance the cursor past the lines with these timestamps."""
        last = times[-1]
        alike = next((number for number, at in enumerate(reversed(times)) if at != last), len(times))
        goes_on = alike == len(times) and last == self._at
        self._at, self._count = last, alike + (self._count if goes_on else 0)
