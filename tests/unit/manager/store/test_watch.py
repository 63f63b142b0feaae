"""Watches: order, filters, the bounded history, and waiting with a deadline."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial

import pytest

from swarmpy.errors import Code
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CONFIGS, NODES, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import (
    MIN_HISTORY_CHANGES,
    MIN_READ_BYTES,
    MIN_READ_COMMITS,
    CompactedError,
    next_or_deadline,
)
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.store import FakeProposer, put, running_store


def task(row_id: str) -> Task:
    return Task(id=row_id, service_id="s", spec_version=1, slot=1)


def _remove(config_id: str, tx: Transaction) -> None:
    tx.delete(CONFIGS, config_id)


def service(name: str) -> Service:
    return Service(id=name, spec=ServiceSpec(name=name))


async def test_view_and_watch_miss_and_repeat_no_commit() -> None:
    async with running_store() as store:
        await put(store, TASKS, task("a"))
        with store.watch(TASKS) as watch:
            assert [row.id for row in store.view().all(TASKS)] == ["a"]
            (stored,) = await put(store, TASKS, task("b"))
            commit = await watch.next()
            assert commit.revision == 2
            assert [(change.before, change.after) for change in commit.changes_to(TASKS)] == [(None, stored)]
            assert watch.drain() == []


async def test_commits_contain_only_net_changes() -> None:
    async with running_store() as store:
        (a, b) = await put(store, TASKS, task("a"), task("b"))
        with store.watch() as watch:

            def change(tx: Transaction) -> Task:
                tx.delete(TASKS, "b")
                tx.create(TASKS, task("c"))
                tx.delete(TASKS, "c")
                return tx.update(TASKS, tx.update(TASKS, a))

            updated = await store.update(change)
            (commit,) = watch.drain()
            assert [(change.before, change.after) for change in commit.changes] == [(b, None), (a, updated)]


async def test_a_watch_sees_its_tables_only() -> None:
    async with running_store() as store:
        with store.watch(SERVICES) as watch:
            await put(store, TASKS, task("a"))

            def both(tx: Transaction) -> None:
                tx.create(TASKS, task("b"))
                tx.create(SERVICES, service("web"))

            await store.update(both)
            (commit,) = watch.drain()
            assert (commit.revision, [change.table for change in commit.changes]) == (2, [SERVICES])


async def test_since_continues_from_the_history() -> None:
    async with running_store() as store:
        for name in "abc":
            await put(store, TASKS, task(name))
        with store.watch(TASKS, since=1) as watch:
            await put(store, TASKS, task("d"))
            assert [commit.revision for commit in watch.drain()] == [2, 3, 4]


async def test_watch_from_a_future_revision_waits_for_it() -> None:
    async with running_store() as store:
        with store.watch(since=2) as watch:
            for name in "abc":
                await put(store, TASKS, task(name))
            assert [commit.revision for commit in watch.drain()] == [3]


async def test_slow_and_late_watches_fail_as_compacted() -> None:
    log = FakeProposer()
    store = Store(log, history_changes=6)
    log.attach(store.apply)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(store.run())
        with store.watch(TASKS) as slow, store.watch(SERVICES) as idle:
            for name in "abcde":
                await put(store, TASKS, task(name))
            for _ in range(2):
                with pytest.raises(CompactedError) as caught:
                    await slow.next()
            assert (caught.value.code, caught.value.revision) == (Code.COMPACTED, 5)
            with pytest.raises(CompactedError):
                store.watch(since=1)
            assert [commit.revision for commit in store.watch(since=2).__enter__().drain()] == [3, 4, 5]
            await put(store, SERVICES, service("web"))
            assert [commit.revision for commit in idle.drain()] == [6], "what does not concern a watch costs it nothing"
        running.cancel()


async def test_history_of_replaced_rows_is_bounded_in_bytes() -> None:
    log = FakeProposer()
    store = Store(log, history_bytes=100_000)
    log.attach(store.apply)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(store.run())
        large = [Config(id=str(n), spec=ConfigSpec(name=str(n), data=bytes(30_000))) for n in range(6)]
        await put(store, CONFIGS, *large)
        with store.watch(since=0) as watch:
            assert len(watch.drain()) == 1, "what is there costs nothing"
        for config in large:
            await store.update(partial(_remove, config.id))
        with store.watch(since=store.revision - 3) as watch:
            assert [change.id for commit in watch.drain() for change in commit.changes] == ["3", "4", "5"]
        with pytest.raises(CompactedError):
            store.watch(since=store.revision - 4)
        running.cancel()


@pytest.mark.parametrize(
    ("size_bytes", "kept"), [(MIN_READ_BYTES // 150, 140), (MIN_READ_BYTES // 50, MIN_READ_COMMITS)]
)
async def test_replaced_rows_are_released_once_every_watch_has_read_them(size_bytes: int, kept: int) -> None:
    async with running_store() as store:
        with store.watch(CONFIGS) as slow, store.watch(NODES):
            for _ in range(200):
                await put(store, CONFIGS, Config(id="a", spec=ConfigSpec(name="a", data=bytes(size_bytes))))
            assert len(slow.drain()) == 200
            await put(store, TASKS, task("a"))
            with store.watch(since=store.revision - kept) as resumed:
                assert len(resumed.drain()) == kept
            with pytest.raises(CompactedError):
                store.watch(since=store.revision - kept - 20)


async def test_restore_invalidates_every_watch() -> None:
    async with running_store() as store:
        await put(store, TASKS, task("a"))
        with store.watch() as watch:
            waiting = asyncio.ensure_future(watch.next())
            await settle()
            await store.restore(list(store.snapshot()))
            with pytest.raises(CompactedError):
                await waiting


async def test_closed_watch_receives_nothing() -> None:
    async with running_store() as store:
        with store.watch() as watch:
            pass
        await put(store, TASKS, task("a"))
        assert watch.drain() == []


async def test_a_cancelled_wait_loses_no_commit() -> None:
    async with running_store() as store:
        with store.watch() as watch:
            waiting = asyncio.ensure_future(watch.next())
            await settle()
            await put(store, TASKS, task("a"))
            waiting.cancel()
            await settle()
            if waiting.cancelled():
                assert len(watch.drain()) == 1
            else:
                assert waiting.result().revision == 1


async def test_next_or_deadline_returns_a_commit_or_none() -> None:
    clock = FakeClock()
    async with running_store() as store:
        with store.watch() as watch:
            waiting = asyncio.ensure_future(next_or_deadline(watch, clock, clock.monotonic() + 5))
            await clock.advance(4.9)
            assert not waiting.done()
            await clock.advance(0.1)
            assert await waiting is None

            waiting = asyncio.ensure_future(next_or_deadline(watch, clock, clock.monotonic() + 5))
            await settle()
            await put(store, TASKS, task("a"))
            commit = await waiting
            assert commit is not None
            assert commit.revision == 1

            await put(store, TASKS, task("b"))
            past = await next_or_deadline(watch, clock, clock.monotonic() - 1)
            assert past is not None, "what is there wins over a deadline that has passed"
            assert await next_or_deadline(watch, clock, clock.monotonic()) is None

            await put(store, TASKS, task("c"))
            last = await next_or_deadline(watch, clock, None)
            assert last is not None
            assert last.revision == 3


async def test_next_or_deadline_can_be_cancelled() -> None:
    clock = FakeClock()
    async with running_store() as store:
        with store.watch() as watch:
            waiting = asyncio.ensure_future(next_or_deadline(watch, clock, clock.monotonic() + 5))
            await settle()
            waiting.cancel()
            await settle()
            assert waiting.cancelled()
            await put(store, TASKS, task("a"))
            assert len(watch.drain()) == 1
            await clock.advance(10)


async def test_next_or_deadline_raises_on_compaction() -> None:
    clock = FakeClock()
    async with running_store() as store:
        with store.watch() as watch:
            waiting = asyncio.ensure_future(next_or_deadline(watch, clock, clock.monotonic() + 5))
            await settle()
            await store.restore(list(store.snapshot()))
            with pytest.raises(CompactedError):
                await waiting


@pytest.mark.parametrize(("rows", "is_kept"), [(10, False), (1000, True)])
async def test_a_small_store_keeps_a_short_history(rows: int, is_kept: bool) -> None:
    async with running_store() as store:
        await put(store, TASKS, *(task(f"t{number}") for number in range(rows)))
        since = store.revision
        for _ in range(MIN_HISTORY_CHANGES // 10):
            await put(store, TASKS, *(task(f"t{number}") for number in range(10)))
        with contextlib.nullcontext() if is_kept else pytest.raises(CompactedError):
            store.watch(since=since)
        with store.watch(since=since + 100) as watch:
            assert watch.drain()[-1].revision == store.revision


async def test_a_watch_of_one_service_is_not_woken_for_others() -> None:
    async with running_store() as store:
        with store.watch(SERVICES, TASKS, NODES, service_id="s") as watch:
            await put(store, SERVICES, service("other"))
            await put(store, TASKS, Task(id="t", service_id="other", spec_version=1, slot=1))
            assert watch.poll() is None
            for table, row in ((SERVICES, service("s")), (TASKS, task("a")), (NODES, Node(id="n"))):
                await put(store, table, row)
                assert [commit.changes[0].id for commit in watch.drain()] == [row.id]
            await store.update(lambda tx: tx.delete(TASKS, "a"))
            assert len(watch.drain()) == 1
