"""Tests of job run progress."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.client.results import Change
from swarmpy.client.tracker import ProgressTracker
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import ModeKind, RunState, TaskState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict

MODE = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=3)
JOB = Service(id="s", spec=ServiceSpec(name="migrate", mode=MODE), version=1, runs=(Run(iteration=2, spec_version=1),))


def task(slot: int, state: TaskState, *, iteration: int = 2, **fields: object) -> Task:
    made = Task(id=f"t{slot}.{iteration}", service_id="s", spec_version=1, slot=slot, iteration=iteration, state=state)
    return msgspec.structs.replace(made, **fields)


def ended(state: RunState, message: str = "") -> Change:
    run = Run(iteration=2, spec_version=1, state=state, message=message)
    return Change(object=msgspec.structs.replace(JOB, version=2, runs=(run,)))


def test_only_completed_tasks_of_this_run_count() -> None:
    state = ProgressTracker(JOB)
    older = [task(slot, TaskState.COMPLETE, iteration=1) for slot in (1, 2, 3)]
    state.reset(JOB, [*older, task(1, TaskState.COMPLETE), task(2, TaskState.RUNNING, ready=True)])
    progress = state.progress()
    assert (progress.done, progress.wanted, progress.run, progress.converged) == (1, 3, 2, False)
    state.apply([ended(RunState.COMPLETE)])
    assert (state.progress().converged, state.progress().verified, state.progress().failure) == (True, True, "")


@pytest.mark.parametrize(
    ("state", "message"), [(RunState.FAILED, "1 of 3 tasks failed"), (RunState.REPLACED, "replaced by run 3")]
)
def test_incomplete_run_is_a_failure_with_its_reason(state: RunState, message: str) -> None:
    job = ProgressTracker(JOB)
    job.apply([ended(state, message)])
    assert job.progress().failure == f"job migrate, run 2: {message}"


def test_task_failure_is_reported_during_the_retry() -> None:
    state = ProgressTracker(JOB)
    failed = task(1, TaskState.FAILED, error="exit status 3", desired_state=TaskState.SHUTDOWN)
    state.reset(JOB, [failed])
    (slot,) = state.progress().slots
    assert (slot.given_up, slot.reason, state.progress().held_up) == (True, "exit status 3", "task 1: exit status 3")
    again = task(1, TaskState.STARTING, id="next", created_at=1.0)
    state.reset(JOB, [failed, again])
    (slot,) = state.progress().slots
    assert (slot.given_up, slot.retrying, slot.reason) == (False, True, "exit status 3")


def test_a_bad_verdict_fails_a_run_that_is_still_being_retried():
    verdict = VersionVerdict(JOB.spec_version, VerdictState.BAD, message="it keeps failing", updated_at=JOB.updated_at)
    state = ProgressTracker(JOB)
    state.reset(msgspec.structs.replace(JOB, verdict=verdict), [])
    assert state.progress().failure == f"service {JOB.name}: it keeps failing"
