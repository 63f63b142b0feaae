"""Tracking of the worker's background activities, so that the leader hears of those that keep failing or hang.

A loop wraps each try in `attempt`, inside its own error handling. Like a logger, `attempt` needs no argument to find
the worker's `ActivityMonitor`: tasks inherit that from the block of `receiving`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import MAX_PROBLEM_LENGTH, Activity, ActivityFault
from swarmpy.util.aio.context import set_in_block
from swarmpy.util.aio.stalls import TICK_S, StallDetector, working
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.util.units import format_duration

_MIN_MEMORY_S: Final = 90.0


@dataclass(slots=True)
class _Attempts:
    """The attempts at an activity for one subject, since the last success. `quiet_s` is the time since the last one."""

    stalls: StallDetector = field(default_factory=StallDetector)
    error: str = ""
    failing_s: float = 0.0
    quiet_s: float = 0.0


class ActivityMonitor:
    """Turns the outcomes of attempts into faults.

    A fault ends with the next success. It also ends if the work is no longer attempted for half of the activity's
    `after_s`, as when its task or volume was removed. A single failure is therefore never a fault.
    """

    def __init__(self) -> None:
        self._attempts: dict[tuple[Activity, str], _Attempts] = {}

    def receiving(self) -> AbstractContextManager[None]:
        """Receive the attempts of the code in this block, and of the tasks that it starts."""
        return set_in_block(_current, self)

    def attempts_at(self, activity: Activity, subject: str) -> _Attempts:
        if (attempts := self._attempts.get((activity, subject))) is None:
            attempts = self._attempts[activity, subject] = _Attempts()
        attempts.quiet_s = 0.0
        return attempts

    def faults(self) -> tuple[ActivityFault, ...]:
        """Return at most one fault for each activity."""
        faults: dict[Activity, ActivityFault] = {}
        for (activity, subject), attempts in self._attempts.items():
            if (duration_s := attempts.stalls.stalled_s) and duration_s >= activity.after_s:
                problem = f"no progress for {format_duration(duration_s)}"
            elif attempts.error and (duration_s := attempts.failing_s) >= activity.after_s:
                problem = attempts.error
            else:
                continue
            problem = f"{subject}: {problem}" if subject else problem
            faults.setdefault(activity, ActivityFault(activity.key, problem[:MAX_PROBLEM_LENGTH], duration_s))
        return tuple(faults.values())

    async def run(self, clock: Clock, is_explained: Callable[[], bool]) -> None:
        """Count time until cancelled, except while `is_explained`: another issue then names the likely cause."""
        while True:
            await clock.sleep(until_tick_s(clock, TICK_S))
            counts = not is_explained()
            for (activity, subject), attempts in list(self._attempts.items()):
                attempts.quiet_s = 0.0 if attempts.stalls.blocks else attempts.quiet_s + TICK_S
                if attempts.quiet_s > max(activity.after_s / 2, _MIN_MEMORY_S):
                    del self._attempts[activity, subject]
                elif counts:
                    attempts.stalls.tick()
                    attempts.failing_s += TICK_S if attempts.error else 0.0


_current: Final[ContextVar[ActivityMonitor | None]] = ContextVar("activity_monitor", default=None)


@contextmanager
def attempt(activity: Activity, subject: str = "") -> Iterator[None]:
    """Record the block as one attempt. It fails if it raises, and hangs as described in `swarmpy.util.aio.stalls`.

    Args:
        subject: names what the work is for, such as a volume. A success ends only the same subject's failures.
    """
    attempts = _attempts_at(activity, subject)
    with attempts.stalls.receiving(), working():
        try:
            yield
        except Exception as error:
            attempts.error = _describe(error)
            raise
    attempts.error, attempts.failing_s = "", 0.0


def record_failure(activity: Activity, subject: str, error: Exception) -> None:
    """Record a failed attempt that no block of `attempt` encloses."""
    _attempts_at(activity, subject).error = _describe(error)


def _attempts_at(activity: Activity, subject: str) -> _Attempts:
    monitor = _current.get()
    return _Attempts() if monitor is None else monitor.attempts_at(activity, subject)


def _describe(error: Exception) -> str:
    if isinstance(error, SwarmError):
        return error.message
    return str(error) or ("timed out" if isinstance(error, TimeoutError) else type(error).__name__)
