"""The task that follows a slot's newest task: its version, its restart delay and its restart counters. Pure."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

import msgspec

from swarmpy.manager.orchestrator.actions import StartTask
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.model.states import HealthAction, RestartCondition, TaskState
from swarmpy.model.workload.hook import is_hook_job
from swarmpy.model.workload.restart import (
    BACKOFF_RESET_S,
    RestartDecision,
    exited_on_its_own,
    plan_restart,
    restart_delay_end,
    time_since_start_allowed_s,
)
from swarmpy.model.workload.retries import is_retried
from swarmpy.model.workload.second_tries import has_failed_smoke_test
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


class Succession(NamedTuple):
    """What may follow a slot's newest task, if the slot needs another.

    Attributes:
        successor: its restart if it has exited on its own, and otherwise its replacement; None if it gets neither.
        not_before: the end of the restart delay of a task that failed while it was held; 0 for any other.
        is_retry: the restart policy had given up, and a deploy or an unhealthy task calls for new attempts.
        has_completed: it has the current version, and has done its work.
    """

    successor: StartTask | None
    not_before: float = 0.0
    is_retry: bool = False
    has_completed: bool = False


def find_succession(context: ServiceContext, newest: Task) -> Succession:
    """Apply the restart policy to a slot's newest task."""
    replacement, is_current = plan_replacement(context, newest), not context.versions.is_outdated(newest)
    has_completed = is_current and newest.state is TaskState.COMPLETE
    if is_current and is_retried(newest, context.service):
        retry = _follow(context, newest, RestartDecision(replacement.hold_until, 0, 0, 0.0))
        return Succession(retry, is_retry=True, has_completed=has_completed)
    if not exited_on_its_own(newest):
        is_last = newest.desired_state is TaskState.REMOVE or must_not_rerun(context, newest)
        return Succession(None if is_last else replacement)
    restart = context.plan_restart(newest)
    successor = None if restart is None else _follow(context, newest, restart)
    return Succession(successor, replacement.hold_until, has_completed=has_completed)


def find_healing_succession(context: ServiceContext, newest: Task) -> Succession:
    """Return the next try to replace an unhealthy task. It has a restart's backoff, but uses up no attempt."""
    failed = msgspec.structs.replace(newest, state=TaskState.FAILED, health_action=HealthAction.RESTART)
    if (restart := plan_restart(failed, context.service.spec.restart, context.now)) is None:
        return Succession(None)
    not_before = plan_replacement(context, newest).hold_until
    return Succession(_follow(context, newest, restart), not_before, is_retry=newest.is_settled)


def plan_replacement(context: ServiceContext, newest: Task) -> StartTask:
    """Return a replacement for a slot's newest task. Unlike a restart, it keeps the restart delay and counters.

    A failed smoke test counts as a failed start, so that a slot gets only one second try. A task that has become stable
    has ended its series of restarts.
    """
    is_same = context.versions.for_replacement(newest) == newest.spec_version
    hold_until = restart_delay_end(newest, context.service.spec.restart, context.now) if is_same else 0.0
    has_failed = has_failed_smoke_test(newest)
    is_stable = newest.ready and time_since_start_allowed_s(newest, context.now) >= BACKOFF_RESET_S
    restarts = 0 if is_stable and not has_failed else newest.restarts + has_failed
    return _follow(context, newest, RestartDecision(hold_until, restarts, newest.attempts, newest.attempts_since))


def _follow(context: ServiceContext, newest: Task, restart: RestartDecision) -> StartTask:
    """Return the task after `newest`. A task of another version starts with fresh restart counters."""
    first = StartTask(
        newest.slot_id, context.versions.for_replacement(newest), hold_until=restart.hold_until, after=newest.created_at
    )
    if first.spec_version != newest.spec_version:
        return first
    return replace(first, restarts=restart.restarts, attempts=restart.attempts, attempts_since=restart.attempts_since)


def has_result(task: Task) -> bool:
    """Return whether a job's task completed its work, even if the swarm had already asked the task to stop."""
    return task.state is TaskState.COMPLETE and (exited_on_its_own(task) or task.status_reason != Reason.SIGNALLED)


def must_not_rerun(context: ServiceContext, task: Task) -> bool:
    """Return whether a task may already have run, and must not run again."""
    if is_hook_job(context.service.name):
        return bool(task.node_id)  # a node that is cut off may have started it without reporting that
    never_restarts = context.service.spec.restart.condition is RestartCondition.NONE
    return (context.is_job and has_result(task)) or (never_restarts and task.state >= TaskState.STARTING)
