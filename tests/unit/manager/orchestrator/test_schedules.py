"""Tests of scheduled jobs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from swarmpy.manager.orchestrator.due_runs import start_due_run
from swarmpy.manager.orchestrator.schedules import CronScheduler
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.spec.service_spec import Schedule, ServiceMode, ServiceSpec
from swarmpy.model.states import ConcurrencyPolicy, ModeKind, RunState, TaskState
from swarmpy.model.workload.job import Run, ScheduleStatus
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store

MINUTE = 60.0
NEXT_AT = 1_700_000_040.0  # 22:14:00


def job(concurrency: ConcurrencyPolicy = ConcurrencyPolicy.FORBID, *runs: Run, history: int = 5) -> Service:
    schedule = Schedule(cron="* * * * *", concurrency=concurrency, history=history)
    mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1, schedule=schedule)
    return Service(
        id="s", spec=ServiceSpec(name="nightly", mode=mode), timetable=ScheduleStatus(next_at=NEXT_AT), runs=runs
    )


ACTIVE = Run(iteration=1, spec_version=1, started_at=5.0)


def test_no_run_starts_before_it_is_due() -> None:
    assert start_due_run(job(), NEXT_AT - 1) is None
    assert start_due_run(msgspec.structs.replace(job(), spec=ServiceSpec(name="web")), NEXT_AT) is None


def test_a_drill_skips_its_runs_and_does_not_make_up_for_them() -> None:
    after = start_due_run(job(), NEXT_AT + MINUTE, is_drill=True)
    assert after is not None and not after.runs
    assert after.timetable.message == "2 runs skipped: this swarm was a drill at the time"
    assert start_due_run(after, NEXT_AT + MINUTE + 1) is None


def test_times_missed_without_a_leader_start_one_run_and_are_counted() -> None:
    after = start_due_run(job(), NEXT_AT + 3 * MINUTE + 5)
    assert after is not None
    (run,) = after.runs
    assert (run.iteration, run.due_at, run.started_at) == (1, NEXT_AT + 3 * MINUTE, NEXT_AT + 3 * MINUTE + 5)
    assert after.timetable == ScheduleStatus(
        next_at=NEXT_AT + 4 * MINUTE, missed=3, message="3 runs skipped: there was no leader at the time"
    )
    assert start_due_run(after, NEXT_AT + 3 * MINUTE + 6) is None, "it has its run"


@pytest.mark.parametrize(
    ("concurrency", "states"),
    [
        (ConcurrencyPolicy.FORBID, [RunState.ACTIVE]),
        (ConcurrencyPolicy.ALLOW, [RunState.ACTIVE, RunState.ACTIVE]),
        (ConcurrencyPolicy.REPLACE, [RunState.REPLACED, RunState.ACTIVE]),
    ],
)
def test_concurrency_policy_applies_to_an_active_run(concurrency: ConcurrencyPolicy, states: list[RunState]) -> None:
    after = start_due_run(job(concurrency, ACTIVE), NEXT_AT)
    assert after is not None
    assert [run.state for run in after.runs] == states
    left_out = "1 run skipped: run 1 was still in progress"
    assert after.timetable.message == (left_out if concurrency is ConcurrencyPolicy.FORBID else "")


RUNNING = {"state": TaskState.RUNNING}
WAITING_RETRY = {"state": TaskState.READY, "desired_state": TaskState.READY, "restarts": 3}
ORDERED_RETRY = {"state": TaskState.PREPARING, "restarts": 1}
UNPLACED = {"state": TaskState.PENDING, "pending_reason": "no suitable node"}


@pytest.mark.parametrize("concurrency", [ConcurrencyPolicy.FORBID, ConcurrencyPolicy.ALLOW])
@pytest.mark.parametrize(
    ("slots", "spec_version", "gives_way"),
    [
        ([WAITING_RETRY], 1, True),
        ([{"state": TaskState.REJECTED}], 1, True),
        ([WAITING_RETRY, {"state": TaskState.COMPLETE}], 1, True),
        ([WAITING_RETRY, RUNNING], 2, False),
        ([RUNNING | {"restarts": 1}], 1, False),
        ([RUNNING | {"restarts": 1}], 2, True),
        ([RUNNING], 2, False),
        ([ORDERED_RETRY], 1, False),
        ([ORDERED_RETRY], 2, True),
        ([ORDERED_RETRY | {"not_ready_reason": "cannot pull the image"}], 1, True),
        ([UNPLACED | {"restarts": 1}], 1, True),
        ([UNPLACED], 1, False),
        ([UNPLACED], 2, True),
        ([{"state": TaskState.PREPARING}], 2, False),
        ([], 2, False),
    ],
)
def test_stuck_run_fails_when_the_next_is_due(concurrency, slots, spec_version, gives_way):
    tasks = [
        Task(id=f"t{slot}", service_id="s", spec_version=1, slot=slot, iteration=1, **fields)
        for slot, fields in enumerate(slots, 1)
    ]
    after = start_due_run(msgspec.structs.replace(job(concurrency, ACTIVE), spec_version=spec_version), NEXT_AT, tasks)
    assert after.runs[0].state is (RunState.FAILED if gives_way else RunState.ACTIVE)
    if gives_way:
        assert (after.iteration, after.runs[-1].spec_version, after.timetable.missed) == (2, spec_version, 0)


def test_active_runs_are_kept_beyond_the_history_limit() -> None:
    done = Run(iteration=2, spec_version=1, state=RunState.COMPLETE)
    after = start_due_run(job(ConcurrencyPolicy.ALLOW, ACTIVE, done, history=1), NEXT_AT)
    assert after is not None
    assert [run.iteration for run in after.runs] == [1, 3]


@pytest.mark.parametrize(("ahead", "next_at"), [(0, 0), (1, 1), (2, 0), (600_000, 0)])
def test_next_time_stored_by_a_fast_clock_is_corrected(ahead: int, next_at: int) -> None:
    stored = msgspec.structs.replace(job(), timetable=ScheduleStatus(next_at=NEXT_AT + ahead * MINUTE, missed=2))
    after = start_due_run(stored, NEXT_AT - 1) or stored
    assert after == msgspec.structs.replace(
        stored, timetable=ScheduleStatus(next_at=NEXT_AT + next_at * MINUTE, missed=2)
    )


async def test_job_keeps_running_after_the_wall_clock_is_set_back() -> None:
    async with scheduled() as (store, clock):
        clock.shift_wall_clock(8 * 60 * MINUTE)
        async with run_control_loops(CronScheduler(store, clock)):
            assert iterations(store) == [1]
            clock.shift_wall_clock(-8 * 60 * MINUTE)
            await clock.advance(2 * MINUTE)
            assert iterations(store) == [1, 2, 3]


@asynccontextmanager
async def scheduled() -> AsyncIterator[tuple[Store, FakeClock]]:
    async with running_store() as store:
        clock = FakeClock(NEXT_AT - 30)
        await put(store, SERVICES, job(ConcurrencyPolicy.ALLOW))
        yield store, clock


def iterations(store: Store) -> list[int]:
    (service,) = store.view().all(SERVICES)
    return [run.iteration for run in service.runs]


async def test_leader_change_neither_loses_nor_repeats_a_run() -> None:
    async with scheduled() as (store, clock):
        async with run_control_loops(CronScheduler(store, clock)):
            await clock.advance(30)
            assert iterations(store) == [1]
        async with run_control_loops(CronScheduler(store, clock)):
            await settle()
            assert iterations(store) == [1]
        await clock.advance(MINUTE)  # due while nobody leads
        async with run_control_loops(CronScheduler(store, clock)):
            await settle()
            assert iterations(store) == [1, 2]
            await clock.advance(MINUTE)
            assert iterations(store) == [1, 2, 3]
            await store.update(lambda tx: tx.delete(SERVICES, "s"))
            await clock.advance(MINUTE)
