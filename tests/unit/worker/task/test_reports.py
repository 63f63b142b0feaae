from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import pytest

from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import MAX_STATUS_TEXT_LENGTH, TaskStatus
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.task.reports import MANY_STARTS, MAX_BATCH_BYTES, TRANSIENT_DELAY_S, TaskStatusOutbox
from tests.support.clock import FakeClock

RUNNING = TaskStatus(state=TaskState.RUNNING)
PREPARING = TaskStatus(state=TaskState.PREPARING)
FAILED = TaskStatus(state=TaskState.FAILED)


@dataclass
class ReportsHarness:
    clock: FakeClock
    acknowledged: list[str] = field(default_factory=list)
    wakes: int = 0

    def __post_init__(self) -> None:
        self.timers = Timers(self.clock)
        self.reports = TaskStatusOutbox(self.timers, self.acknowledged.append)
        self.reports.set_sender(self.woken)

    def woken(self) -> None:
        self.wakes += 1


@pytest.fixture
async def harness() -> AsyncIterator[ReportsHarness]:
    harness = ReportsHarness(FakeClock())
    async with asyncio.TaskGroup() as group:
        running = group.create_task(harness.timers.run())
        yield harness
        running.cancel()


async def test_running_status_is_sent_immediately(harness: ReportsHarness) -> None:
    harness.reports.put("a", RUNNING)
    assert harness.wakes == 1
    assert harness.reports.next_batch() == (1, {"a": RUNNING})


async def test_ready_status_of_a_held_task_is_sent_immediately(harness: ReportsHarness) -> None:
    ready = TaskStatus(state=TaskState.READY)
    harness.reports.put("a", PREPARING, desired=TaskState.READY)
    harness.reports.put("b", ready)
    assert harness.reports.next_batch() is None
    harness.reports.put("a", ready, desired=TaskState.READY)
    assert harness.reports.next_batch() == (1, {"a": ready, "b": ready})


async def test_transient_state_is_delayed_and_superseded(harness: ReportsHarness) -> None:
    harness.reports.put("a", PREPARING)
    assert (harness.wakes, harness.reports.next_batch()) == (0, None)
    harness.reports.put("a", RUNNING)
    assert harness.reports.next_batch() == (1, {"a": RUNNING})


async def test_lasting_transient_state_is_reported(harness: ReportsHarness) -> None:
    harness.reports.put("a", PREPARING)
    await harness.clock.advance(TRANSIENT_DELAY_S)
    assert harness.wakes == 1
    assert harness.reports.next_batch() == (1, {"a": PREPARING})


async def test_one_batch_is_in_flight_and_newer_statuses_replace_older(harness: ReportsHarness) -> None:
    harness.reports.put("a", RUNNING)
    harness.reports.next_batch()
    harness.reports.put("a", FAILED)
    harness.reports.put("b", RUNNING)
    harness.reports.put("b", FAILED)
    assert harness.reports.next_batch() is None
    harness.reports.acknowledge(1)
    assert harness.acknowledged == []
    assert harness.reports.next_batch() == (2, {"a": FAILED, "b": FAILED})
    harness.reports.acknowledge(2)
    assert harness.acknowledged == ["a", "b"]


async def test_new_session_resends_unacknowledged_statuses(harness: ReportsHarness) -> None:
    harness.reports.put("a", RUNNING)
    harness.reports.put("b", RUNNING)
    harness.reports.next_batch()
    harness.reports.put("b", FAILED)
    harness.reports.restart()
    assert harness.reports.next_batch() == (1, {"a": RUNNING, "b": FAILED})


async def test_stale_acknowledgement_is_ignored(harness: ReportsHarness) -> None:
    harness.reports.put("a", RUNNING)
    harness.reports.next_batch()
    harness.reports.acknowledge(0)
    assert harness.acknowledged == []
    assert not harness.reports.is_acknowledged("a")
    harness.reports.acknowledge(1)
    assert harness.reports.is_acknowledged("a")


async def test_large_batch_is_split(harness: ReportsHarness) -> None:
    wordy = TaskStatus(state=TaskState.FAILED, error="x" * MAX_STATUS_TEXT_LENGTH)
    fitting = MAX_BATCH_BYTES // wordy.size_bytes + 1
    for number in range(fitting + 1):
        harness.reports.put(str(number), wordy)
    first = harness.reports.next_batch()
    assert first is not None
    assert len(first[1]) == fitting
    harness.reports.acknowledge(1)
    assert harness.reports.next_batch() == (2, {str(fitting): wordy})


async def test_a_forgotten_task_is_not_reported(harness: ReportsHarness) -> None:
    harness.reports.put("a", RUNNING)
    harness.reports.forget("a")
    assert harness.reports.next_batch() is None


def start_many(harness: ReportsHarness) -> TaskStatus:
    """Put enough starts under way that the end of the first can wait. Return the status of a task that has started."""
    for number in range(MANY_STARTS + 1):
        harness.reports.put(str(number), PREPARING)
    return TaskStatus(state=TaskState.RUNNING, ready=True, pid=7)


async def test_many_starts_share_a_batch_but_the_last_ones_do_not_wait(harness: ReportsHarness) -> None:
    started = start_many(harness)
    harness.reports.put("0", started)
    assert harness.wakes == 0
    harness.reports.put("1", started)
    assert harness.wakes == 1


async def test_starts_that_hang_delay_another_only_briefly(harness: ReportsHarness) -> None:
    harness.reports.put("0", start_many(harness))
    await harness.clock.advance(TRANSIENT_DELAY_S)
    assert harness.wakes == 1


@pytest.mark.parametrize("status", [FAILED, RUNNING, TaskStatus(state=TaskState.PREPARING, image_volumes=("/data",))])
async def test_other_statuses_do_not_wait_for_many_starts(harness: ReportsHarness, status: TaskStatus) -> None:
    start_many(harness)
    harness.reports.put("0", status)
    assert harness.wakes == 1
