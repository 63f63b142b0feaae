"""Limits that keep one kind of work from starving the rest: long loops, CPU-bound starts, and large directory trees."""

from __future__ import annotations

import asyncio
import threading

import pytest

from swarmpy.worker.concurrency.fairness import ExpiringSemaphore, iterate_cooperatively, run_tree_operation
from tests.support.clock import settle


async def test_other_tasks_run_between_items() -> None:
    done: list[str] = []

    async def many() -> None:
        done.extend([str(number) async for number in iterate_cooperatively(range(3), max_s=0.0)])

    async def other() -> None:
        done.append("other")

    async with asyncio.TaskGroup() as group:
        group.create_task(many())
        group.create_task(other())
    assert sorted(done) == ["0", "1", "2", "other"]


async def test_short_list_does_not_yield_to_the_loop() -> None:
    items = iterate_cooperatively(["a", "b"], max_s=60.0)
    for wanted in ("a", "b"):
        step = anext(items)
        try:
            step.send(None)
        except StopIteration as got:
            assert got.value == wanted
    await items.aclose()


async def hang(turns: ExpiringSemaphore) -> None:
    async with turns.acquire():
        await asyncio.get_running_loop().create_future()


@pytest.mark.parametrize(("brief_s", "begins"), [(3600.0, False), (0.0, True)])
async def test_slow_holder_releases_its_slot_after_expiry(brief_s: float, begins: bool) -> None:
    turns = ExpiringSemaphore(2, brief_s)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(hang(turns)) for _ in range(2)]
        await settle()
        third = group.create_task(turns.acquire().__aenter__())
        await settle()
        assert third.done() is begins
        for task in (*tasks, third):
            task.cancel()


async def test_slot_is_released_only_once() -> None:
    turns = ExpiringSemaphore(1, 0.0)
    async with turns.acquire() as turn:
        await settle()  # the time is over
        turn.close()
    turns = ExpiringSemaphore(1, 3600.0)
    async with turns.acquire() as turn:
        turn.close()
    async with asyncio.TaskGroup() as group:
        first, second = (group.create_task(hang(turns)) for _ in range(2))
        await settle()
        waiting = group.create_task(turns.acquire().__aenter__())
        await settle()
        assert not waiting.done()
        for task in (first, second, waiting):
            task.cancel()


async def test_tree_operations_do_not_block_the_default_executor() -> None:
    deleted = threading.Event()
    async with asyncio.TaskGroup() as group:
        removals = [group.create_task(run_tree_operation(deleted.wait, timeout=60.0)) for _ in range(64)]
        assert await asyncio.to_thread(lambda: "done") == "done"
        assert not any(removal.done() for removal in removals)
        deleted.set()
