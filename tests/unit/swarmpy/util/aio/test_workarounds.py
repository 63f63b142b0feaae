"""Tests of `asyncio.timeout` in cancelled tasks."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.util.aio.workarounds import backport_timeout_fix


@pytest.fixture(autouse=True)
def mended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asyncio.timeouts, "Timeout", asyncio.Timeout)  # so that it is put back
    backport_timeout_fix()


async def clean_up(limit_s: float, done: list[str]) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        try:
            async with asyncio.timeout(limit_s):
                await asyncio.Event().wait()
        except TimeoutError:
            done.append("time was up")


async def test_timeout_during_cleanup_raises_timeout_error() -> None:
    done: list[str] = []
    task = asyncio.create_task(clean_up(0, done))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert done == ["time was up"]


async def test_second_cancellation_is_not_a_timeout() -> None:
    done: list[str] = []
    task = asyncio.create_task(clean_up(0, done))
    for _ in range(2):
        await asyncio.sleep(0)
        task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert done == []


async def test_timeout_works_after_a_task_group_failure() -> None:
    async def fail() -> None:
        raise OSError("no space")

    async def go_on() -> str:
        with pytest.raises(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        return "went on"

    assert await asyncio.create_task(go_on()) == "went on"
