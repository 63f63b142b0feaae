"""Tests of the restart policy."""

from __future__ import annotations

import pytest

from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.restart import (
    RestartDecision,
    exited_on_its_own,
    plan_restart,
    ready_duration_s,
    restart_delay_end,
    should_restart,
)
from swarmpy.model.workload.task import Task

NOW = 5000.0


def ended(state: TaskState = TaskState.FAILED, **fields: object) -> Task:
    known = {
        "created_at": NOW - 20,
        "id": "t1",
        "service_id": "web",
        "spec_version": 1,
        "slot": 1,
        "state": state,
        "status_at": NOW,
    }
    return Task(**{**known, **fields})  # type: ignore[arg-type]  # as written by each test


@pytest.mark.parametrize(
    ("state", "condition", "expected"),
    [
        (TaskState.FAILED, RestartCondition.ANY, True),
        (TaskState.COMPLETE, RestartCondition.ANY, True),
        (TaskState.FAILED, RestartCondition.ON_FAILURE, True),
        (TaskState.REJECTED, RestartCondition.ON_FAILURE, True),
        (TaskState.SHUTDOWN, RestartCondition.ON_FAILURE, True),
        (TaskState.COMPLETE, RestartCondition.ON_FAILURE, False),
        (TaskState.FAILED, RestartCondition.NONE, False),
    ],
)
def test_restart_condition_applies_to_the_final_state(
    state: TaskState, condition: RestartCondition, expected: bool
) -> None:
    assert should_restart(state, condition) is expected
    assert (plan_restart(ended(state), RestartPolicy(condition=condition), NOW) is not None) is expected


def test_first_restart_is_immediate_and_later_ones_back_off() -> None:
    assert plan_restart(ended(), RestartPolicy(), NOW) == RestartDecision(0.0, 1, 1, NOW)
    second = plan_restart(ended(restarts=1, attempts=1, attempts_since=NOW - 1), RestartPolicy(), NOW)
    assert second is not None
    assert NOW + 0.5 <= second.hold_until <= NOW + 1
    assert (second.restarts, second.attempts, second.attempts_since) == (2, 2, NOW - 1)


@pytest.mark.parametrize("restarts", [0, 1, 9])
def test_configured_delay_is_used(restarts: int) -> None:
    five = plan_restart(ended(restarts=restarts), RestartPolicy(delay_s=5.0), NOW)
    none = plan_restart(ended(restarts=restarts), RestartPolicy(delay_s=0.0), NOW)
    assert five is not None
    assert none is not None
    assert (five.hold_until, none.hold_until) == (NOW + 5, 0.0)


def test_stable_minute_resets_the_backoff_but_not_the_attempts() -> None:
    task = ended(restarts=7, attempts=7, attempts_since=100.0, ready_since=NOW - 60)
    assert plan_restart(task, RestartPolicy(), NOW) == RestartDecision(0.0, 1, 8, 100.0)
    assert ready_duration_s(task) == 60


def test_task_without_ready_time_is_stable_after_a_minute() -> None:
    assert plan_restart(ended(restarts=7, created_at=NOW - 60), RestartPolicy(), NOW) == RestartDecision(0.0, 1, 1, NOW)
    held = plan_restart(ended(restarts=7, created_at=NOW - 60, hold_until=NOW - 30), RestartPolicy(), NOW)
    assert held is not None
    assert held.restarts == 8


@pytest.mark.parametrize("fast_s", [-3600.0, 3600.0])
def test_worker_clock_skew_does_not_affect_the_backoff(fast_s: float) -> None:
    """Else a task that fails at once on a node with a fast clock would be started again without any delay, for ever."""
    at_once = ended(restarts=7, created_at=NOW - 1, status_at=NOW + fast_s)
    held = plan_restart(at_once, RestartPolicy(), NOW)
    assert held is not None
    assert held.restarts == 8
    stable = ended(restarts=7, created_at=NOW - 60, status_at=NOW + fast_s)
    assert plan_restart(stable, RestartPolicy(), NOW) == RestartDecision(0.0, 1, 1, NOW)


def test_attempts_are_limited_per_version_or_per_window() -> None:
    used_up = ended(attempts=3, attempts_since=NOW - 100)
    assert plan_restart(used_up, RestartPolicy(max_attempts=3), NOW) is None
    assert plan_restart(used_up, RestartPolicy(max_attempts=3, window_s=100.0), NOW) is None
    again = plan_restart(used_up, RestartPolicy(max_attempts=3, window_s=99.0, delay_s=0.0), NOW)
    assert again == RestartDecision(0.0, 1, 1, NOW)
    set_back = ended(attempts=3, attempts_since=NOW + 7200)
    assert plan_restart(set_back, RestartPolicy(max_attempts=3, window_s=100.0, delay_s=0.0), NOW) == again


def test_task_asked_to_stop_did_not_exit_on_its_own() -> None:
    assert exited_on_its_own(ended())
    assert exited_on_its_own(ended(desired_state=TaskState.SHUTDOWN))
    assert ended(desired_state=TaskState.SHUTDOWN).is_settled
    assert not ended().is_settled
    assert not exited_on_its_own(ended(desired_state=TaskState.SHUTDOWN, desired_reason="node a is down"))
    assert not exited_on_its_own(ended(state=TaskState.RUNNING))


@pytest.mark.parametrize("condition", list(RestartCondition))
def test_temporary_prepare_failure_does_not_count_as_an_attempt(condition: RestartCondition) -> None:
    policy = RestartPolicy(condition=condition, max_attempts=2)
    task = ended(state=TaskState.REJECTED, not_ready_reason="no answer", attempts=2, attempts_since=NOW - 9, restarts=1)
    after = plan_restart(task, policy, NOW)
    assert after is not None
    assert (after.attempts, after.restarts) == (2, 2)
    assert after.hold_until > NOW, "it is tried more and more rarely"


@pytest.mark.parametrize(
    ("ahead_s", "delay_s", "holds"),
    [(20, None, True), (0, None, False), (-5, None, False), (7200, None, False), (7200, 7200, True)],
)
def test_clock_set_back_does_not_extend_the_delay(ahead_s: float, delay_s: float | None, holds: bool) -> None:
    task = ended(hold_until=NOW + ahead_s)
    assert restart_delay_end(task, RestartPolicy(delay_s=delay_s), NOW) == (task.hold_until if holds else 0.0)
