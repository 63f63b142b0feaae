from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import pytest

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.logs.subscriptions import LogChunk
from swarmpy.worker.session.outbox import MAX_QUEUED_CHUNKS, Outbox
from swarmpy.worker.task.reports import TaskStatusOutbox
from tests.support.clock import FakeClock, settle

RUNNING = TaskStatus(state=TaskState.RUNNING)


@dataclass
class OutboxHarness:
    clock: FakeClock
    sent: list[pb.WorkerMessage] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.timers = Timers(self.clock)
        self.reports = TaskStatusOutbox(self.timers, lambda _: None)
        self.outbox = Outbox(self.reports, self.timers, heartbeat_s=2.0)
        self.room = asyncio.Event()
        self.room.set()

    async def write(self, message: pb.WorkerMessage) -> None:
        await self.room.wait()
        self.sent.append(message)

    def kinds(self) -> list[str | None]:
        return [m.WhichOneof("message") for m in self.sent]


@pytest.fixture
async def harness() -> AsyncIterator[OutboxHarness]:
    harness = OutboxHarness(FakeClock())
    async with asyncio.TaskGroup() as group:
        timers = group.create_task(harness.timers.run())
        harness.outbox.open()
        writer = group.create_task(harness.outbox.drain_to(harness.write))
        await settle()
        yield harness
        harness.outbox.close()
        timers.cancel()
        writer.cancel()


async def test_messages_are_sent_in_priority_order(harness: OutboxHarness) -> None:
    harness.room.clear()
    await harness.outbox.put_chunk(LogChunk("first"))
    await settle()  # this one is being written
    await harness.outbox.put_chunk(LogChunk("second"))
    await harness.clock.advance(2.0)
    harness.outbox.applied(4, ("busy",))
    harness.outbox.applied(5, ())
    harness.reports.put("a", RUNNING)
    harness.room.set()
    await settle()
    assert harness.kinds() == ["logs", "status", "endpoints_applied", "heartbeat", "logs"]
    assert harness.sent[2].endpoints_applied.revision == 5


async def test_heartbeats_come_at_their_period(harness: OutboxHarness) -> None:
    await harness.clock.advance(7.0)
    assert harness.kinds() == ["heartbeat"] * 3


async def test_log_chunks_wait_for_queue_space(harness: OutboxHarness) -> None:
    harness.room.clear()
    async with asyncio.TaskGroup() as group:
        putting = group.create_task(_put_all(harness.outbox, MAX_QUEUED_CHUNKS + 5))
        await settle()
        assert not putting.done()
        harness.room.set()
    await settle()
    assert harness.kinds() == ["logs"] * (MAX_QUEUED_CHUNKS + 5)


async def _put_all(outbox: Outbox, count: int) -> None:
    for number in range(count):
        await outbox.put_chunk(LogChunk(str(number)))


async def test_end_flushes_pending_messages_first(harness: OutboxHarness) -> None:
    harness.reports.put("a", RUNNING)
    harness.outbox.end()
    await settle()
    assert harness.kinds() == ["status"]
    harness.outbox.applied(1, ())
    await settle()
    assert harness.kinds() == ["status"]  # the writer has returned
