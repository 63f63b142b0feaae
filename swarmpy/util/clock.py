"""An injectable clock. Code that decides or waits takes a `Clock` instead of using the time module."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from typing import Any, Final, Protocol

JUMP_THRESHOLD_S: Final = 1.0
WALL_POLL_INTERVAL_S: Final = 10.0
"""Poll interval when waiting for a wall-clock time, because the clock may be changed meanwhile."""
_EARLY_WAKE_S: Final = 0.002
"""How much too early a sleep may end. uvloop rounds its timers to milliseconds."""


class Clock(Protocol):
    """Wall time for timestamps, monotonic time for decisions, and a sleep that tests can control."""

    def now(self) -> float:
        """Return wall-clock seconds since the epoch. Use it for display, not for decisions."""

    def monotonic(self) -> float:
        """Return monotonic time in seconds."""

    async def sleep(self, delay_s: float) -> None:
        """Wait `delay_s` seconds (>= 0) of monotonic time."""


class SystemClock:
    """The real system clock."""

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)


class ClockJumpDetector:
    """Detects jumps of the wall clock, which happen when it is set or the machine is suspended."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._offset_s = self._measure_offset_s()
        self._jumped_at = 0.0

    def has_jumped(self) -> bool:
        """Return whether the wall clock has jumped by more than `JUMP_THRESHOLD_S` since the last call."""
        before_s, self._offset_s = self._offset_s, self._measure_offset_s()
        has_jumped = abs(self._offset_s - before_s) > JUMP_THRESHOLD_S
        if has_jumped:
            self._jumped_at = self._clock.now()
        return has_jumped

    def last_jump_at(self) -> float:
        """Return the wall-clock time at which the latest jump was noticed, which may be now; 0 if there was none.

        A wait that is measured from a stored wall-clock time starts again at this time, so that no jump ends it early.
        """
        self.has_jumped()
        return self._jumped_at

    def _measure_offset_s(self) -> float:
        return self._clock.now() - self._clock.monotonic()


class Stopwatch:
    """Measures on the monotonic clock how long ago the stored wall-clock time `started_at` was.

    It reads the wall clock only once, so create it as soon as `started_at` is stored. A later jump then changes
    nothing. A start in the future counts as now.
    """

    def __init__(self, clock: Clock, started_at: float) -> None:
        self._clock = clock
        self._started_s = clock.monotonic() - max(0.0, clock.now() - started_at)

    def elapsed_s(self) -> float:
        return self._clock.monotonic() - self._started_s


def next_poll_time_s(clock: Clock, at_s: float) -> float:
    """Return the monotonic time at which to check again whether the wall-clock time `at_s` has been reached."""
    return clock.monotonic() + min(max(0.0, at_s - clock.now()), WALL_POLL_INTERVAL_S)


def until_tick_s(clock: Clock, interval_s: float) -> float:
    """Return the time until the monotonic clock next reaches a multiple of `interval_s`.

    Polling loops that sleep for this long all wake at the same moment. That saves CPU time, because waking the process
    costs more than most polls. Do not use this function to time messages to the leader, which should arrive spread out.
    """
    delay_s = interval_s - clock.monotonic() % interval_s
    return delay_s if delay_s > _EARLY_WAKE_S else delay_s + interval_s


async def wait_with_timeout(clock: Clock, delay_s: float, coroutine: Coroutine[Any, Any, object]) -> None:
    """Wait for `coroutine`, but cancel it after `delay_s` seconds (>= 0). A timeout is not an error."""
    async with asyncio.TaskGroup() as group:
        waits = (group.create_task(coroutine), group.create_task(clock.sleep(delay_s)))
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for wait in waits:
            wait.cancel()
