"""Restart policy: whether and when to replace a task that exited on its own. All restart history is in the task's row.

A stopped task exited on its own if its desired state is still at most RUNNING, or if it was only marked as handled
afterwards: desired SHUTDOWN with an empty reason.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from typing import Final

from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from swarmpy.util.backoff import exponential_s

FIRST_BACKOFF_S: Final = 1.0
MAX_BACKOFF_S: Final = 30.0
BACKOFF_RESET_S: Final = 60.0
_MAX_EXCUSED_LOSSES: Final = 3


@dataclass(frozen=True, slots=True)
class RestartDecision:
    """When the replacement may start (wall clock; 0 means immediately), and the restart counters that it inherits."""

    hold_until: float
    restarts: int
    attempts: int
    attempts_since: float


def exited_on_its_own(task: Task) -> bool:
    """Return whether the task stopped without being asked to."""
    return task.state.is_stopped and (task.desired_state <= TaskState.RUNNING or not task.desired_reason)


def count_failed_attempts(newest: Task) -> int:
    """Return how often a job's slot has failed in its run, given its newest task, which has not succeeded."""
    return newest.total_restarts + exited_on_its_own(newest)


def is_excused_loss(task: Task) -> bool:
    """Return whether a node has lost the task, as in a reboot. If it keeps doing so, the task may be the cause."""
    return task.status_reason == Reason.TASK_LOST and task.restarts < _MAX_EXCUSED_LOSSES


def is_blamed_for_exit(task: Task, policy: RestartPolicy) -> bool:
    """Return whether a task's exit counts against its version. It does not if the task's node has caused it.

    A task that its node has lost still counts if it is not restarted.
    """
    if is_excused_loss(task):
        return exited_on_its_own(task) and plan_restart(task, policy, task.created_at) is None
    return exited_on_its_own(task) and not task.has_program_fault


def ready_duration_s(task: Task) -> float:
    """Return how long a stopped task was last ready, in seconds of its worker's clock; 0 if it never was."""
    return max(0.0, task.status_at - task.ready_since) if task.ready_since else 0.0


def time_since_start_allowed_s(task: Task, now: float) -> float:
    """Return how long ago a task was allowed to start. This uses only the managers' clock, not the worker's."""
    return now - max(task.created_at, task.hold_until)


def uptime_s(task: Task, now: float) -> float:
    """Return how long a just-stopped task was ready or, if unknown, how long since it was allowed to start, in seconds.

    The fallback may include scheduling and preparation: a task that takes a minute to fail needs no backoff. Each value
    uses a single clock, the worker's or the managers', because the two may be hours apart.
    """
    return ready_duration_s(task) or time_since_start_allowed_s(task, now)


def should_restart(state: TaskState, condition: RestartCondition) -> bool:
    """Return whether the restart condition replaces tasks that end in `state`."""
    if condition is RestartCondition.NONE:
        return False
    return condition is RestartCondition.ANY or state is not TaskState.COMPLETE


def plan_restart(task: Task, policy: RestartPolicy, now: float, *, is_excused: bool = False) -> RestartDecision | None:
    """Return the restart of a task that exited on its own, or None if it is not to be restarted.

    A task that its node was temporarily unable to prepare does not count as an attempt and is always retried. Nor
    does a task count that was stopped as unhealthy, or its successors until one is ready: a program that fails its
    check while its database is away often cannot start without the database either.

    Args:
        task: the stopped task.
        policy: the current policy, which may be newer than the task.
        now: wall-clock seconds.
        is_excused: the exit does not count as an attempt either, because a reboot has caused it.
    """
    if not task.was_rejected_transiently and not should_restart(task.state, policy.condition):
        return None
    # Also treat the window as expired if it starts far in the future, which means that the clock was set back.
    expired = 0 < policy.window_s < abs(now - task.attempts_since)
    attempts = 0 if expired else task.attempts
    is_nodes_fault = task.was_rejected_transiently or task.has_program_fault
    is_attempt = not (is_excused or is_nodes_fault or task.is_healing)
    if policy.max_attempts and attempts >= policy.max_attempts and is_attempt:
        return None
    consecutive = 0 if uptime_s(task, now) >= BACKOFF_RESET_S else task.restarts
    delay_s = backoff_s(consecutive, task.id) if policy.delay_s is None else policy.delay_s
    return RestartDecision(
        hold_until=now + delay_s if delay_s > 0 else 0.0,
        restarts=consecutive + 1,
        attempts=attempts + is_attempt,
        attempts_since=task.attempts_since if attempts else now,
    )


def restart_delay_end(task: Task, policy: RestartPolicy, now: float) -> float:
    """Return the wall-clock time at which a task's restart delay ends; 0 if no delay is in effect.

    An end time beyond the longest possible delay is ignored, because it means that the clock was set back.
    """
    max_delay_s = max(MAX_BACKOFF_S, policy.delay_s or 0.0)
    return task.hold_until if now < task.hold_until <= now + max_delay_s else 0.0


def backoff_s(consecutive: int, task_id: str) -> float:
    """Return the backoff after `consecutive` consecutive restarts: 0, then about 1, 2, 4, ... up to 30 seconds.

    Jitter shortens it by up to half, so that tasks that fail together do not restart together. The jitter is derived
    from the task id, which keeps the decision deterministic.
    """
    if consecutive <= 0:
        return 0.0
    max_delay_s = exponential_s(consecutive - 1, base_s=FIRST_BACKOFF_S, cap_s=MAX_BACKOFF_S)
    jitter = zlib.crc32(task_id.encode()) / 2**32
    return max_delay_s * (1.0 - jitter / 2)
