"""Retries of a single call, with tenacity and an injected clock."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar, cast

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock

if TYPE_CHECKING:
    from tenacity import RetryCallState

T = TypeVar("T")


async def retry(
    call: Callable[[], Awaitable[T]],
    clock: Clock,
    *,
    when: Callable[[SwarmError], bool] = lambda _: True,
    delay_s: float | Callable[[int], float] = 0.0,
    attempts: float = math.inf,
    timeout_s: float = math.inf,
    on_retry: Callable[[SwarmError], object] = lambda _: None,
) -> T:
    """Return the result of `call`, and call it again after a `SwarmError`. At a limit, raise the last error.

    Args:
        when: returns whether an error is worth another attempt. Any other exception is raised at once.
        delay_s: the pause between attempts, or a function of the number of failures so far.
        timeout_s: a failure after this much time is final. It does not interrupt an attempt.
        on_retry: called before each pause. It may be a coroutine function.
    """
    deadline_s = clock.monotonic() + timeout_s  # tenacity's own time limits would read the system clock
    try:
        return await call()
    except SwarmError as error:
        first_error = [error]
    import tenacity  # imported only now, because it adds 6 ms to a command, and most calls succeed at once

    async def attempt() -> T:
        if first_error:
            raise first_error.pop()  # tenacity applies the rules to the first attempt too
        return await call()

    async def before_sleep(state: RetryCallState) -> None:
        assert state.outcome is not None, "an attempt has failed"
        if isinstance(pending := on_retry(cast(SwarmError, state.outcome.exception())), Awaitable):
            await pending

    return await tenacity.AsyncRetrying(
        retry=tenacity.retry_if_exception(lambda error: isinstance(error, SwarmError) and when(error)),
        wait=lambda state: delay_s(state.attempt_number) if callable(delay_s) else delay_s,
        stop=lambda state: state.attempt_number >= attempts or clock.monotonic() >= deadline_s,
        before_sleep=before_sleep,
        sleep=clock.sleep,
        reraise=True,
    )(attempt)
