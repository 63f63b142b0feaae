"""Retries of a single call."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.retry import retry
from tests.support.clock import FakeClock, settle


class FlakyCall:
    """Raises each of `errors` once and then succeeds. It records when it was called."""

    def __init__(self, *errors: Exception) -> None:
        self.clock, self.errors = FakeClock(), list(errors)
        self.start_s = self.clock.monotonic()
        self.times_s: list[float] = []

    async def __call__(self) -> str:
        self.times_s.append(self.clock.monotonic() - self.start_s)
        if self.errors:
            raise self.errors.pop(0)
        return "done"

    async def retried(self, **options: Any) -> str:
        task = asyncio.ensure_future(retry(self, self.clock, **options))
        await settle()
        await self.clock.advance(100.0)
        return await task


def outages(count: int) -> list[SwarmError]:
    return [SwarmError(Code.UNAVAILABLE, f"outage {number}") for number in range(1, count + 1)]


async def test_the_delay_may_depend_on_the_number_of_failures() -> None:
    call = FlakyCall(*outages(3))
    assert await call.retried(delay_s=lambda failures: 2.0**failures) == "done"
    assert call.times_s == [0.0, 2.0, 6.0, 14.0]


@pytest.mark.parametrize("limit", [{"attempts": 3}, {"timeout_s": 3.0}, {"timeout_s": 4.0}])
async def test_the_last_error_is_raised_at_a_limit(limit: dict[str, float]) -> None:
    call, retried = FlakyCall(*outages(9)), []
    with pytest.raises(SwarmError, match="outage 3"):
        await call.retried(delay_s=2.0, on_retry=lambda error: retried.append(error.message), **limit)
    assert (call.times_s, retried) == ([0.0, 2.0, 4.0], ["outage 1", "outage 2"])


@pytest.mark.parametrize("error", [SwarmError(Code.NOT_FOUND, "gone"), KeyError("bug")])
async def test_other_errors_are_raised_at_once(error: Exception) -> None:
    call = FlakyCall(error)
    with pytest.raises(type(error)):
        await call.retried(when=lambda error: error.retryable)
    assert call.times_s == [0.0]


async def test_the_pause_starts_after_an_asynchronous_listener() -> None:
    call = FlakyCall(*outages(1))
    await call.retried(delay_s=2.0, on_retry=lambda _: call.clock.sleep(5.0))
    assert call.times_s == [0.0, 7.0]


async def test_a_cancelled_attempt_is_not_retried() -> None:
    call = FlakyCall(*outages(1))

    async def fail_then_hang() -> None:
        await call()
        await call.clock.sleep(5.0)

    task = asyncio.ensure_future(retry(fail_then_hang, call.clock))
    await settle()
    task.cancel()
    await settle()
    assert (task.cancelled(), len(call.times_s)) == (True, 2)
