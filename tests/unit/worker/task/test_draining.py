"""Withdrawn tasks on networks are not stopped while they have connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence

import pytest

from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.task.draining import POLL_INTERVAL_S, REQUIRED_IDLE_POLLS, ConnectionDrainTracker
from swarmpy.worker.task.tracked_task import TrackedTask
from tests.support.clock import FakeClock, settle
from tests.support.dispatcher import service_version

WITHDRAWN_AT = 7
ENOUGH_S = POLL_INTERVAL_S * (REQUIRED_IDLE_POLLS + 1)


def held(task_id: str = "t1", *, networks: bool = True) -> TrackedTask:
    version = service_version(name="web")
    one = (TaskNetworkAttachment(row=NetworkRow(id="front"), address="10.0.1.5"),) if networks else ()
    assignment = Assignment(
        id=task_id,
        service_id=version.service_id,
        slot=1,
        version=version,
        desired_state=TaskState.SHUTDOWN,
        withdrawn_at=WITHDRAWN_AT,
        networks=one,
    )
    return TrackedTask(assignment, TaskStatus(state=TaskState.RUNNING), "boot", was_discoverable=True)


class DrainHarness:
    def __init__(self) -> None:
        self.clock = FakeClock()
        self.count = 0
        self.asked = 0
        self.fails = False
        self.poked: list[str] = []
        self.draining = ConnectionDrainTracker(self.connections, self.clock, lambda one: self.poked.append(one.id))

    async def connections(self, task_ids: Sequence[str]) -> Mapping[str, int]:
        self.asked += len(task_ids)
        return {} if self.fails else dict.fromkeys(task_ids, self.count)

    def is_drained(self, one: TrackedTask) -> bool:
        return self.draining.is_drained(one)


@pytest.fixture
async def harness() -> AsyncIterator[DrainHarness]:
    harness = DrainHarness()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(harness.draining.run())
        await settle()
        yield harness
        running.cancel()


async def test_polling_starts_only_after_all_nodes_stop_routing(harness: DrainHarness) -> None:
    one = held()
    harness.draining.add(one)
    await harness.clock.advance(1.0)
    harness.draining.update(WITHDRAWN_AT, [one.id])
    await harness.clock.advance(1.0)
    assert harness.asked == 0
    assert not harness.is_drained(one)


async def test_task_is_drained_after_consecutive_idle_polls(harness: DrainHarness) -> None:
    one = held()
    harness.count = 1
    harness.draining.add(one)
    harness.draining.update(WITHDRAWN_AT, [])
    await harness.clock.advance(1.0)
    assert not harness.is_drained(one)
    harness.count = 0
    await harness.clock.advance(ENOUGH_S)
    assert harness.is_drained(one)
    assert harness.poked[-1] == one.id
    asked = harness.asked
    await harness.clock.advance(1.0)
    assert harness.asked == asked


async def test_connection_resets_the_idle_count(harness: DrainHarness) -> None:
    one = held()
    harness.draining.add(one)
    harness.draining.update(WITHDRAWN_AT, [])
    await settle()
    harness.count = 1
    await harness.clock.advance(POLL_INTERVAL_S)
    harness.count = 0
    await harness.clock.advance(POLL_INTERVAL_S)
    assert not harness.is_drained(one)
    await harness.clock.advance(POLL_INTERVAL_S)
    assert harness.is_drained(one)


async def test_task_without_networks_is_not_polled(harness: DrainHarness) -> None:
    one = held(networks=False)
    harness.draining.add(one)
    harness.draining.update(WITHDRAWN_AT, [])
    await harness.clock.advance(1.0)
    assert harness.asked == 0
    assert harness.is_drained(one)


async def test_uninspectable_task_waits_for_its_drain_timeout(harness: DrainHarness) -> None:
    one = held()
    harness.fails = True
    harness.draining.add(one)
    harness.draining.update(WITHDRAWN_AT, [])
    await harness.clock.advance(1.0)
    assert not harness.is_drained(one)
    one.stop.signalled_s = harness.clock.monotonic()
    await harness.clock.advance(POLL_INTERVAL_S)
    asked = harness.asked
    await harness.clock.advance(1.0)
    assert harness.asked == asked


async def test_reinstated_or_removed_task_is_not_polled(harness: DrainHarness) -> None:
    wanted, gone = held("wanted"), held("gone")
    for one in (wanted, gone):
        harness.draining.add(one)
    harness.draining.discard(wanted.id)
    gone.status = TaskStatus(state=TaskState.SHUTDOWN)
    harness.draining.update(WITHDRAWN_AT, [])
    await harness.clock.advance(1.0)
    assert harness.asked == 0
    assert harness.poked == []
