"""Tests of Raft log compaction by entry count and by size."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Iterable
from contextlib import asynccontextmanager

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.compaction import CHECK_INTERVAL_S, MIN_LOG_LIMIT_BYTES, RETRY_DELAY_S, LogCompactor
from swarmpy.manager.raft.types import LogPosition, RaftRole, RaftStatus, SnapshotMark
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Node
from tests.support.clock import FakeClock
from tests.support.store import put, running_store


class FakeLog:
    """Takes snapshots and says where the last one stands."""

    def __init__(self) -> None:
        self.taken: list[int] = []
        self.failure: Exception | None = None
        self._status = RaftStatus(1, RaftRole.LEADER, 1, 1, 1, 0, 0, 0, 0, 1, SnapshotMark(), None)

    async def start(self) -> None:
        raise AssertionError("compaction starts nothing")

    async def propose(self, data: bytes) -> LogPosition:
        raise AssertionError("compaction proposes nothing")

    async def snapshot(self, index: int, chunks: Iterable[bytes] | AsyncIterable[bytes]) -> SnapshotMark:
        assert isinstance(chunks, Iterable)
        assert b"".join(chunks)
        if self.failure is not None:
            raise self.failure
        self.taken.append(index)
        self._status = msgspec.structs.replace(self._status, snapshot=SnapshotMark(index=index))
        return self._status.snapshot

    def status(self) -> RaftStatus:
        return self._status

    async def failed(self) -> SwarmError:
        raise AssertionError("compaction does not ask")

    async def stop(self) -> None:
        raise AssertionError("compaction stops nothing")


class Bench:
    """A compaction of a store with one entry, whose log holds as many bytes as the test says."""

    def __init__(self, store: Store, clock: FakeClock, log: FakeLog) -> None:
        self.store = store
        self.clock = clock
        self.log = log
        self.applied_bytes = 0
        self.compaction = LogCompactor(store, log, clock, lambda: self.applied_bytes)


@asynccontextmanager
async def compaction() -> AsyncIterator[Bench]:
    clock, log = FakeClock(), FakeLog()
    async with running_store() as store, asyncio.TaskGroup() as group:
        await put(store, CLUSTERS, Cluster(id="c", spec=ClusterSpec(snapshot_interval=3)))
        bench = Bench(store, clock, log)
        running = group.create_task(bench.compaction.run())
        yield bench
        running.cancel()


async def test_snapshot_is_taken_after_the_configured_number_of_entries() -> None:
    async with compaction() as bench:
        await put(bench.store, NODES, Node(id="a"))
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == []
        await put(bench.store, NODES, Node(id="b"))
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == [3]


async def test_large_entries_trigger_one_snapshot() -> None:
    async with compaction() as bench:
        bench.applied_bytes = MIN_LOG_LIMIT_BYTES
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == [1]
        await put(bench.store, NODES, Node(id="a"))
        bench.applied_bytes += MIN_LOG_LIMIT_BYTES - 1
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == [1]
        bench.applied_bytes += 1
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == [1, 2]


async def test_no_snapshot_is_taken_without_new_entries() -> None:
    async with compaction() as bench:
        bench.applied_bytes = MIN_LOG_LIMIT_BYTES
        await bench.clock.advance(CHECK_INTERVAL_S)
        bench.applied_bytes += 2 * MIN_LOG_LIMIT_BYTES
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == [1]


@pytest.mark.parametrize(
    "failure",
    [SwarmError(Code.INVALID_ARGUMENT, "too large"), SwarmError(Code.RESOURCE_EXHAUSTED, "full"), TypeError("?")],
)
async def test_failed_snapshot_is_reported_and_retried(failure: Exception) -> None:
    async with compaction() as bench:
        bench.log.failure, bench.applied_bytes = failure, MIN_LOG_LIMIT_BYTES
        await bench.clock.advance(CHECK_INTERVAL_S)
        assert bench.log.taken == []
        assert str(getattr(failure, "message", failure)) in bench.compaction.problem
        bench.log.failure = None
        await bench.clock.advance(RETRY_DELAY_S + CHECK_INTERVAL_S)
        assert bench.log.taken == [1]
        assert bench.compaction.problem == ""
