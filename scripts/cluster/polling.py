"""Polling with backoff and a timeout, for tests and scripts: `until` in coroutines, `blocking_until` elsewhere."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, TypeVar, overload

TIMEOUT_S: Final = 60.0
_MIN_INTERVAL_S: Final = 0.005
_MAX_INTERVAL_S: Final = 0.25
_SLOW_POLL_FACTOR: Final = 5
_MAX_SLOW_POLL_INTERVAL_S: Final = 0.5

T = TypeVar("T")


@overload
async def until(poll: Callable[[], Awaitable[T | None]], *, what: str = ..., deadline_s: float = ...) -> T: ...
@overload
async def until(poll: Callable[[], T | None], *, what: str = ..., deadline_s: float = ...) -> T: ...
async def until(
    poll: Callable[[], object], *, what: str = "the condition holds", deadline_s: float = TIMEOUT_S
) -> object:
    """Call `poll`, a plain or a coroutine function, until its result is truthy, and return that result.

    Raises:
        TimeoutError: the deadline passed.
    """
    pauses_s = _pauses(what, time.monotonic(), deadline_s)
    while True:
        result = poll()
        if inspect.isawaitable(result):
            result = await result
        if result:
            return result
        await asyncio.sleep(next(pauses_s))


def blocking_until(
    poll: Callable[[], T | None], *, what: str = "the condition holds", deadline_s: float = TIMEOUT_S
) -> T:
    """Like `until`, for code without an event loop."""
    pauses_s = _pauses(what, time.monotonic(), deadline_s)
    while not (result := poll()):
        time.sleep(next(pauses_s))
    return result


def _pauses(what: str, started_s: float, deadline_s: float) -> Iterator[float]:
    """Yield increasing delays between polls, in seconds, and raise TimeoutError once the deadline has passed.

    Slow polls lengthen the delay too: on a busy machine they would take CPU time from the work being waited for.
    """
    interval_s, poll_duration_s = _MIN_INTERVAL_S, 0.0
    while (polled_s := time.monotonic()) <= started_s + deadline_s:
        pause_s = max(interval_s, min(_SLOW_POLL_FACTOR * poll_duration_s, _MAX_SLOW_POLL_INTERVAL_S))
        yield pause_s
        poll_duration_s = time.monotonic() - polled_s - pause_s
        interval_s = min(1.1 * interval_s, _MAX_INTERVAL_S)
    raise TimeoutError(f"timed out after {deadline_s:g} s waiting until {what}")
