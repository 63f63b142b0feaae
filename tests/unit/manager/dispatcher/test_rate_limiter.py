"""Tests of the rate limit on assignment messages."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.dispatcher.drain import AppliedRevisionTracker
from swarmpy.manager.dispatcher.endpoints import EndpointSet
from swarmpy.manager.dispatcher.rate_limiter import (
    BURST_MESSAGES,
    MAX_REFILL_TOKENS,
    MAX_WAIT_S,
    MIN_REFILL_TOKENS,
    REFILL_INTERVAL_S,
    AssignmentRateLimiter,
    is_urgent,
)
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import AppliedStateView
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops

VIEW = AppliedStateView(StoreState())
ENDPOINTS = EndpointSet(VIEW)


def told(session: WorkerSession) -> list[str]:
    """Return what a session sends now: tasks by their ids, all else by its kind."""
    found: list[str] = []
    for message in session.take_messages(VIEW, ENDPOINTS, AppliedRevisionTracker(), ()):
        found += message.assignments.removed_tasks or [message.WhichOneof("message") or ""]
    return found


@dataclass
class Paced:
    pacing: AssignmentRateLimiter
    clock: FakeClock
    sessions: list[WorkerSession]

    def mark_all(self, task_id: str) -> None:
        for session in self.sessions:
            self.pacing.mark_dirty(session, task_id)

    def served(self) -> list[int]:
        return [number for number, session in enumerate(self.sessions) if told(session)]

    async def rounds(self, count: int) -> None:
        await settle()
        for _ in range(count):
            await self.clock.advance(REFILL_INTERVAL_S)


@asynccontextmanager
async def paced(nodes: int) -> AsyncIterator[Paced]:
    sessions = [
        WorkerSession("s", f"n{number}", heartbeat_period_s=2.0, endpoints_revision=0, wants_endpoints=False)
        for number in range(nodes)
    ]
    assert all(told(session) == ["assignments"] for session in sessions), "each begins with its complete set"
    clock = FakeClock()
    pacing = AssignmentRateLimiter(clock)
    async with run_control_loops(pacing):
        yield Paced(pacing, clock, sessions)


async def test_repeated_bursts_within_the_limit_are_sent_immediately() -> None:
    async with paced(BURST_MESSAGES) as some:
        for task_id in ("a", "b"):
            some.mark_all(task_id)
            assert {tuple(told(session)) for session in some.sessions} == {(task_id,)}
            await some.rounds(5 * BURST_MESSAGES // MAX_REFILL_TOKENS)


async def test_sessions_beyond_the_burst_are_queued_and_batched() -> None:
    async with paced(BURST_MESSAGES + MIN_REFILL_TOKENS + 1) as some:
        some.mark_all("a")
        assert some.served() == list(range(BURST_MESSAGES))
        last = some.sessions[-1]
        some.pacing.mark_dirty(last, "b")
        last.acknowledge(1)
        assert told(last) == ["status_ack"], "only tasks wait"
        await some.rounds(1)
        assert some.served() == list(range(BURST_MESSAGES, BURST_MESSAGES + MIN_REFILL_TOKENS))
        await some.rounds(1)
        assert told(last) == ["a", "b"]


async def test_queue_drains_slowly_under_load_and_quickly_afterwards() -> None:
    async with paced(2 * BURST_MESSAGES) as some:
        some.mark_all("a")
        some.served()
        for number in range(5):
            some.mark_all(f"more{number}")
            await some.rounds(1)
            assert len(some.served()) == MIN_REFILL_TOKENS
        await some.rounds(4 * BURST_MESSAGES // MAX_REFILL_TOKENS)
        some.served()
        assert not any(session.has_pending_assignments for session in some.sessions)


async def test_queue_drains_at_the_full_rate_once_all_tasks_have_nodes() -> None:
    async with paced(2 * BURST_MESSAGES) as some:
        some.mark_all("a")
        await some.rounds(1)
        some.served()
        some.pacing.end_burst()
        await some.rounds(1)
        assert len(some.served()) == MAX_REFILL_TOKENS


async def test_wait_is_shorter_than_the_orchestrators_timeout() -> None:
    rounds = round(MAX_WAIT_S / REFILL_INTERVAL_S) + 1
    async with paced(BURST_MESSAGES + rounds * MIN_REFILL_TOKENS + MAX_REFILL_TOKENS) as some:
        some.mark_all("a")
        for _ in range(rounds):
            for _ in range(MAX_REFILL_TOKENS):
                some.pacing.mark_dirty(some.sessions[0], "more")
            await some.rounds(1)
        assert told(some.sessions[-1]) == ["a"]


async def test_urgent_tasks_and_log_requests_skip_the_queue() -> None:
    async with paced(BURST_MESSAGES + 2) as some:
        some.mark_all("a")
        *_, one, other = some.sessions
        some.pacing.mark_dirty(one, "b", is_urgent=True)
        other.subscribe(pb.LogSubscription(id="logs", task_ids=["a"]))
        assert (told(one), told(other)) == (["a", "b"], ["a", "log_subscription"])


@pytest.mark.parametrize(
    ("desired", "in_slot", "urgent"),
    [
        (TaskState.RUNNING, 1, False),
        (TaskState.RUNNING, 2, True),
        (TaskState.READY, 2, True),
        (TaskState.SHUTDOWN, 1, True),
        (TaskState.REMOVE, 2, False),
    ],
)
def test_successors_and_their_predecessors_are_urgent(desired: TaskState, in_slot: int, urgent: bool) -> None:
    state = StoreState()
    tasks = [Task(id=f"t{n}", service_id="s", spec_version=1, slot=1, desired_state=desired) for n in range(in_slot)]
    state.rows(TASKS).load(tasks)
    assert is_urgent(tasks[-1], AppliedStateView(state)) is urgent
