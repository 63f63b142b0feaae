"""Where each slot of a service stands in the rolling update to the present spec. Told from stored rows alone."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.manager.orchestrator.restart import calls_for_restart, ended_by_itself, served_s
from swarmpy.manager.orchestrator.service_context import Fate, ServiceContext
from swarmpy.manager.orchestrator.slot import is_free
from swarmpy.manager.update_policy import policy
from swarmpy.model.retries import is_retried
from swarmpy.model.states import TaskState
from swarmpy.model.task import Task


class Phase(enum.Enum):
    """STEADY: no part of the update. IDLE: outdated, but nothing runs there that the update could take away.
    OUTDATED: serves with an old template. WAITING: its new task has no node, and the update took none from it: the
    slot keeps the update open, but neither uses up its parallelism nor fails it.
    SWITCHING: its new task is not ready yet, or has to prove itself while the old one serves. DONE: switched and ready.
    FAILED: a new task ended before it had served for the monitored time.
    """

    STEADY = 0
    IDLE = 1
    OUTDATED = 2
    SWITCHING = 3
    DONE = 4
    FAILED = 5
    WAITING = 6


@dataclass(frozen=True, slots=True)
class Standing:
    """A slot's phase, the task that put it there, and since when (wall seconds; `since` 0: unknown)."""

    phase: Phase
    task_id: str = ""
    since: float = 0.0
    note: str = ""


STEADY: Final = Standing(Phase.STEADY)

PREPARING_S: Final = 3600.0
"""How much longer a new task may take while its node prepares it and tells of no trouble: images may be large, and the
node itself gives up what does not come."""


def standing(context: ServiceContext, tasks: Sequence[Task]) -> Standing | None:
    """Return where a slot (its tasks oldest first) stands; None for a free slot."""
    if is_free(tasks):
        return None
    failed = _failure(context, tasks)
    if failed is not None:
        return Standing(Phase.FAILED, failed.id, failed.status_at, failed.error or failed.message)
    holders = [task for task in tasks if task.is_wanted and context.fate(task) is not Fate.LOST]
    head = holders[-1] if holders else tasks[-1]
    if context.is_outdated(head):
        # A prepared task that was not started is in nobody's way, unless an older one serves in its place.
        runs = any(task.state >= TaskState.STARTING for task in holders) or not holders
        return Standing(Phase.OUTDATED if runs else Phase.IDLE, head.id)
    before = _replaced(context, tasks, head)
    if not before:
        return STEADY
    had_node = any(task.node_id for task in before)
    if len(holders) == 1 and not head.node_id and not _gave_up_node(context, tasks):
        return Standing(Phase.WAITING, head.id, context.created_at(head), head.pending_reason)
    if head.is_endpoint:
        if len(holders) == 1:
            return Standing(Phase.DONE, head.id, head.ready_since)
        return Standing(Phase.SWITCHING, head.id, context.proven_at(head))
    if not holders:
        return Standing(Phase.DONE, head.id, head.status_at)
    since = context.created_at(head) if had_node else max(context.created_at(head), min(head.status_at, context.now))
    if head.state >= TaskState.READY:
        since = max(since, min(head.status_at, context.now))
    elif head.state is TaskState.PREPARING and not head.not_ready_reason:
        since += PREPARING_S
    if len(holders) == 1:
        # Nobody serves in its place, so those before it had to stop first: that may take as long as they were given.
        since += context.stop_s(task for task in tasks if task.desired_reason)
    return Standing(Phase.SWITCHING, head.id, since, head.not_ready_reason or head.pending_reason)


def _gave_up_node(context: ServiceContext, tasks: Sequence[Task]) -> bool:
    """Return whether the slot's last task with a node stopped during this update, although that node takes tasks.

    That includes one that failed before the update was resumed, and is being retried.
    """
    last = next((task for task in reversed(tasks) if task.node_id), None)
    if last is None or not context.is_on_available_node(last):
        return False
    service = context.service
    return last.version >= service.spec_revision or (is_retried(last, service) and not context.is_outdated(last))


def _failure(context: ServiceContext, tasks: Sequence[Task]) -> Task | None:
    """Return the first task of this update that ended by itself within the monitored time."""
    if not context.has_part(tasks[-1]):
        return None
    return next((task for task in tasks if _belongs(context, task) and _failed(context, task)), None)


def _belongs(context: ServiceContext, task: Task) -> bool:
    """Tell whether a task is of the present update: one that nobody has written since it was asked for ended before.

    By its time alone it might not be told: the clock of the manager that took the update may be behind.
    """
    service = context.service
    is_since = task.created_at >= service.updated_at and task.version >= service.spec_revision
    return is_since and task.spec_version == service.spec_version


def _failed(context: ServiceContext, task: Task) -> bool:
    """A success that the restart policy leaves alone is what the task was for, and no failure."""
    spec = context.service.spec
    if not ended_by_itself(task):
        return False
    if task.state is TaskState.COMPLETE and not calls_for_restart(task.state, spec.restart.condition):
        return False
    return not task.ready_since or served_s(task) <= policy(context.service).monitor_s


def _replaced(context: ServiceContext, tasks: Sequence[Task], head: Task) -> list[Task]:
    """Return the tasks of another template that `head` took over from."""
    if head.spec_version != context.service.spec_version:
        return []
    return [task for task in tasks if task.desired_state is not TaskState.REMOVE and context.is_outdated(task)]
