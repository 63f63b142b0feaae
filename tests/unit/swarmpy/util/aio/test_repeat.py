from __future__ import annotations

import asyncio

import pytest

from swarmpy.util.aio.repeat import repeat
from tests.support.clock import run_iterations


async def test_step_is_called_until_it_returns_none() -> None:
    delays_s = [0.0, None, 0.0, 0.0]
    await repeat(delays_s.pop)
    await run_iterations(5)
    assert delays_s == [0.0]


async def test_error_of_a_later_step_reaches_the_caller() -> None:
    with pytest.raises(IndexError):
        await repeat([0.0].pop)


async def test_no_step_runs_after_cancellation() -> None:
    delays_s = [0.0] * 100
    task = asyncio.create_task(repeat(delays_s.pop))
    await run_iterations(5)
    task.cancel()
    remaining = len(delays_s)
    await run_iterations(5)
    assert task.cancelled()
    assert len(delays_s) == remaining < 100
