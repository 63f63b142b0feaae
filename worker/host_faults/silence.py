"""Tells a disk or a daemon that hangs from one that is only overloaded. Pure."""

from __future__ import annotations

from typing import Final

HUNG_AFTER_S: Final = 25.0
"""How long a request may get no response while its receiver does nothing else either."""
OVERLOADED_AFTER_S: Final = 300.0
"""How long a request may get no response from a receiver that is at work."""
_MAX_STEP_S: Final = 7.5
"""The most that one observation adds. After a longer gap, the observer was paused, probably with its whole machine."""


class Silence:
    """Measures how long a request has gone without a response, from observations that are a few seconds apart.

    Attributes:
        total_s: the time since the first observation without a response.
        idle_s: the latest part of that time in which the receiver has shown no sign of work.
    """

    def __init__(self) -> None:
        self._observed_s: float | None = None
        self.total_s = self.idle_s = 0.0

    @property
    def is_hung(self) -> bool:
        return self.idle_s >= HUNG_AFTER_S

    @property
    def is_fault(self) -> bool:
        return self.is_hung or self.total_s >= OVERLOADED_AFTER_S

    def observe(self, now_s: float, *, is_working: bool) -> None:
        """Record that there is still no response. A receiver that was found hung stays so until it responds."""
        step_s = 0.0 if self._observed_s is None else min(now_s - self._observed_s, _MAX_STEP_S)
        self._observed_s, self.total_s = now_s, self.total_s + step_s
        self.idle_s = 0.0 if is_working and not self.is_hung else self.idle_s + step_s

    def end(self) -> None:
        self._observed_s, self.total_s, self.idle_s = None, 0.0, 0.0
