"""Tests of the restarts that a node makes without managers, and of how the managers count them."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.failures import count_restarts, record_status
from swarmpy.model.workload.local_restart import LocalRestart, LocalRestartPolicy, plan_local_restart
from swarmpy.model.workload.restart import backoff_s, exited_on_its_own, plan_restart, ready_duration_s
from swarmpy.model.workload.task import LocalRestarts, Task, TaskStatus
from swarmpy.reasons import Reason

ON_FAILURE = RestartPolicy(condition=RestartCondition.ON_FAILURE)
TASK = Task(id="t1", service_id="s1", spec_version=1, slot=1, state=TaskState.RUNNING, total_restarts=4)


def plan(given: LocalRestartPolicy, at: float = 100.0, uptime_s: float = 1.0, **fields: Any) -> LocalRestart | None:
    status = TaskStatus(state=TaskState.FAILED, at=at, exit_code=1, error="exited", ready_since=at - uptime_s)
    return plan_local_restart("t1", given, replace(status, **fields), at - uptime_s)


def crash_loop(given: LocalRestartPolicy, crashes: int) -> list[LocalRestart]:
    restarts: list[LocalRestart] = []
    for number in range(crashes):
        restart = plan(given, 100.0 + 40 * number, local_restarts=restarts[-1].history if restarts else None)
        if restart is None:
            break
        restarts.append(restart)
    return restarts


def running(history: LocalRestarts) -> TaskStatus:
    return TaskStatus(state=TaskState.RUNNING, ready=True, local_restarts=history)


def test_backoff_is_that_of_the_managers_and_continues_from_their_count() -> None:
    delays = [restart.delay_s for restart in crash_loop(LocalRestartPolicy(restarts=2), 6)]
    assert delays == pytest.approx([backoff_s(consecutive, "t1") for consecutive in range(2, 8)])


def test_backoff_is_reset_after_a_long_run() -> None:
    restart = plan(LocalRestartPolicy(restarts=5), uptime_s=90.0)
    assert restart is not None
    assert (restart.delay_s, restart.history.restarts) == (0.0, 1)


def test_attempts_that_the_task_has_inherited_are_used_up() -> None:
    assert len(crash_loop(LocalRestartPolicy(RestartPolicy(max_attempts=3), attempts=1), 10)) == 2


def test_attempts_expire_with_their_window() -> None:
    assert len(crash_loop(LocalRestartPolicy(RestartPolicy(max_attempts=1, window_s=30.0)), 10)) == 10


@pytest.mark.parametrize(
    ("given", "has_listened", "is_restarted"),
    [
        (LocalRestartPolicy(), False, True),
        (LocalRestartPolicy(RestartPolicy(condition=RestartCondition.NONE)), True, False),
        (LocalRestartPolicy(ON_FAILURE), True, False),
        (LocalRestartPolicy(ON_FAILURE, may_run_once=True), False, False),
        (LocalRestartPolicy(ON_FAILURE, may_run_once=True), True, True),
    ],
)
def test_exit_with_code_0(given: LocalRestartPolicy, has_listened: bool, is_restarted: bool) -> None:
    restart = plan(given, state=TaskState.COMPLETE, exit_code=0, has_listened=has_listened)
    assert (restart is not None) is is_restarted


def test_history_of_a_long_loop_is_bounded_but_counts_every_restart() -> None:
    history = crash_loop(LocalRestartPolicy(), 3000)[-1].history
    assert (history.count, len(history.crash_times)) == (3000, 32)


def test_lack_of_memory_is_no_crash() -> None:
    restart = plan(LocalRestartPolicy(), reason=Reason.OUT_OF_MEMORY.value)
    assert restart is not None
    assert (restart.history.crash_times, restart.history.oom_times) == ((), (100.0,))


def test_managers_count_each_restart_once() -> None:
    first, _, third = (restart.history for restart in crash_loop(LocalRestartPolicy(), 3))
    task = TASK
    for history in (first, first, third, third):
        task = record_status(task, running(history), 1000.0)
    assert (count_restarts([task]), task.restarts, task.crash_times) == (7, 3, (100.0, 140.0, 180.0))


def test_managers_continue_with_the_attempts_that_are_left() -> None:
    policy = RestartPolicy(max_attempts=2)
    history = crash_loop(LocalRestartPolicy(policy), 2)[-1].history
    task = record_status(TASK, TaskStatus(state=TaskState.FAILED, exit_code=1, local_restarts=history), 1000.0)
    assert task.crash_times == (100.0, 140.0, 1000.0)
    assert plan_restart(task, policy, 1000.0) is None


def test_times_of_a_node_whose_clock_is_ahead_are_not_in_the_future() -> None:
    task = record_status(TASK, running(crash_loop(LocalRestartPolicy(), 2)[-1].history), 50.0)
    assert (task.hold_until, task.crash_times) == (50.0, (10.0, 50.0))


def test_previous_run_looks_like_a_replaced_task() -> None:
    previous = record_status(TASK, running(crash_loop(LocalRestartPolicy(), 2)[-1].history), 1000.0).previous_run
    assert previous is not None
    assert exited_on_its_own(previous)
    assert (previous.restarts, previous.exit_reason, ready_duration_s(previous)) == (1, "exited", 1.0)
