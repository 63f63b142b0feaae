"""Tests of waiting with a timeout on an injected clock."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.util.clock import until_tick_s, wait_with_timeout
from tests.support.clock import FakeClock, settle


async def test_wait_returns_when_the_coroutine_finishes() -> None:
    clock, happened = FakeClock(), asyncio.Event()
    waiting = asyncio.create_task(wait_with_timeout(clock, 5.0, happened.wait()))
    await clock.advance(4.9)
    assert not waiting.done()
    happened.set()
    await settle()
    assert waiting.done()


async def test_wait_cancels_the_coroutine_on_timeout() -> None:
    clock, never = FakeClock(), _Never()
    waiting = asyncio.create_task(wait_with_timeout(clock, 5.0, never.wait()))
    await clock.advance(4.9)
    assert not waiting.done()
    await clock.advance(0.1)
    assert waiting.done()
    assert never.cancelled


async def test_cancelled_wait_cancels_the_coroutine() -> None:
    never = _Never()
    waiting = asyncio.create_task(wait_with_timeout(FakeClock(), 5.0, never.wait()))
    await settle()
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert never.cancelled


@pytest.mark.parametrize(("now_s", "delay_s"), [(1000.0, 5.0), (1003.25, 1.75), (1004.999, 5.001)])
def test_a_poll_waits_for_the_next_tick_even_if_it_woke_just_before_one(now_s: float, delay_s: float) -> None:
    assert until_tick_s(FakeClock(now_s), 5.0) == pytest.approx(delay_s)


class _Never:
    cancelled = False

    async def wait(self) -> None:
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self.cancelled = True
