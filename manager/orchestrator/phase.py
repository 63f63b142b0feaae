"""The phase of each slot in a rolling update, derived from stored rows alone."""

from __future__ import annotations

import enum
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.manager.orchestrator.proof import min_uptime_s
from swarmpy.manager.orchestrator.restart import exited_on_its_own, ready_duration_s, should_restart
from swarmpy.manager.orchestrator.service_context import NodeEffectOnTask, ServiceContext
from swarmpy.manager.orchestrator.slot import is_free, needs_space
from swarmpy.model.retries import is_retried
from swarmpy.model.service import Service
from swarmpy.model.states import TaskState
from swarmpy.model.task import Task


class SlotUpdatePhase(enum.Enum):
    """The phase of a slot in a rolling update.

    STEADY: not part of the update.
    IDLE: outdated, but nothing is running that the update could disrupt.
    OUTDATED: running an old template.
    WAITING: the new task has no node, and the update did not cost the slot its node. The slot keeps the update open,
    but counts toward neither parallelism nor failures.
    SWITCHING: the new task is not ready yet, or is being monitored while the old one still serves.
    DONE: switched and ready.
    FAILED: a new task exited before it had served for the monitor period, or is broken and the last old task is lost.
    """

    STEADY = 0
    IDLE = 1
    OUTDATED = 2
    SWITCHING = 3
    DONE = 4
    FAILED = 5
    WAITING = 6


@dataclass(frozen=True, slots=True)
class SlotUpdateStatus:
    """A slot's update phase, the task responsible for it, and when it began (wall clock; 0 if unknown).

    `is_undisturbed` is set for an OUTDATED slot that has one task, which is ready, and `is_kept` for the one whose
    task waits for the proof. `proves_at` is set while the task of an unproven version works; see `proof.py`.
    `needs_space` is set if the slot waits for the tasks of other slots to free a full disk.
    """

    phase: SlotUpdatePhase
    task_id: str = ""
    since: float = 0.0
    note: str = ""
    is_undisturbed: bool = False
    is_kept: bool = False
    proves_at: float = 0.0
    needs_space: bool = False


STEADY: Final = SlotUpdateStatus(SlotUpdatePhase.STEADY)

PREPARE_GRACE_S: Final = 3600.0
"""Extra time for a new task that is being prepared and reports no problem.

Images may be large, and the node times out stalled pulls itself.
"""


def slot_update_status(context: ServiceContext, tasks: Sequence[Task]) -> SlotUpdateStatus | None:
    """Return the update status of a slot, given its tasks oldest first; None for a free slot."""
    if is_free(tasks):
        return None
    failed = _find_failed_task(context, tasks)
    if failed is not None:
        return SlotUpdateStatus(SlotUpdatePhase.FAILED, failed.id, failed.status_at, failed.error or failed.message)
    wanted_tasks = [task for task in tasks if task.is_wanted and context.disposition(task) is not NodeEffectOnTask.LOST]
    head = wanted_tasks[-1] if wanted_tasks else tasks[-1]
    if context.is_outdated(head):
        # Replacing a task that has not started disrupts nothing, unless an older task is still serving in the slot.
        runs = any(task.state >= TaskState.STARTING for task in wanted_tasks) or not wanted_tasks
        phase = SlotUpdatePhase.OUTDATED if runs else SlotUpdatePhase.IDLE
        is_undisturbed = len(wanted_tasks) == 1 and head.is_endpoint and not head.serves_no_port
        is_kept = any(map(context.proof.keeps, wanted_tasks))
        return SlotUpdateStatus(phase, head.id, is_undisturbed=is_undisturbed, is_kept=is_kept)
    before = _predecessors(context, tasks, head)
    if not before and not (context.monitors_new_slots and _belongs_to_update(context, head)):
        return STEADY
    had_node = any(task.node_id for task in before)
    is_alone = bool(wanted_tasks) and all(map(context.waits_with_its_data, wanted_tasks[:-1]))
    if is_alone and not head.node_id and not _released_node(context, tasks):
        return SlotUpdateStatus(SlotUpdatePhase.WAITING, head.id, context.created_at(head), head.pending_reason)
    if context.proof.is_working(head):
        proves_at = context.proof.proves_at(head)
        if len(wanted_tasks) == 1:
            return SlotUpdateStatus(SlotUpdatePhase.DONE, head.id, head.ready_since, proves_at=proves_at)
        since = max(context.trusted_at(head), proves_at)
        return SlotUpdateStatus(SlotUpdatePhase.SWITCHING, head.id, since, proves_at=proves_at)
    if not wanted_tasks:
        return SlotUpdateStatus(SlotUpdatePhase.DONE, head.id, head.status_at)
    if before and _was_lost_while_serving(context, before[-1]) and context.proof.prolongs_outage(head):
        note = f"{head.readiness_problem}; the node of the last old task is down"
        return SlotUpdateStatus(SlotUpdatePhase.FAILED, head.id, head.status_at, note)
    since = context.created_at(head) if had_node else max(context.created_at(head), min(head.status_at, context.now))
    if head.state >= TaskState.READY:
        since = max(since, min(head.status_at, context.now))
    if head.state is TaskState.READY and context.proof.proven_at < math.inf:  # its predecessor may have waited for that
        since = max(since, context.proof.proven_at)
    since += prepare_grace_s(context.service, head)
    if len(wanted_tasks) == 1:
        # No older task is serving, so the predecessors had to stop first. Allow for their stop grace period.
        since += context.stop_timeout_s(task for task in tasks if task.desired_reason)
    is_blocked = len(wanted_tasks) == 1 and needs_space(context, head)
    return SlotUpdateStatus(SlotUpdatePhase.SWITCHING, head.id, since, head.readiness_problem, needs_space=is_blocked)


def prepare_grace_s(service: Service, task: Task) -> float:
    """Return the extra time that a new task gets for its preparation. A deadline set by the user allows none."""
    is_preparing = task.state is TaskState.PREPARING and not task.not_ready_reason
    return PREPARE_GRACE_S if is_preparing and not service.spec.release.deadline_s else 0.0


def _was_lost_while_serving(context: ServiceContext, task: Task) -> bool:
    return task.state is TaskState.RUNNING and context.disposition(task) is NodeEffectOnTask.LOST


def _released_node(context: ServiceContext, tasks: Sequence[Task]) -> bool:
    """Return whether this update cost the slot its node: its last assigned task stopped, yet that node accepts tasks.

    That includes a task that failed before the update was resumed, and is being retried.
    """
    last = next((task for task in reversed(tasks) if task.node_id), None)
    if last is None or not context.is_on_available_node(last):
        return False
    service = context.service
    return last.version >= service.spec_revision or (is_retried(last, service) and not context.is_outdated(last))


def _find_failed_task(context: ServiceContext, tasks: Sequence[Task]) -> Task | None:
    """Return the first task of this update that exited on its own within the monitor period."""
    if not context.is_in_rollout(tasks[-1]):
        return None
    return next(
        (task for task in tasks if _belongs_to_update(context, task) and _failed_in_monitor_period(context, task)), None
    )


def _belongs_to_update(context: ServiceContext, task: Task) -> bool:
    """Return whether a task belongs to the current update, that is, it was written after the update was requested.

    Creation time alone is not enough, because the clock of the manager that accepted the update may be behind.
    """
    service = context.service
    is_since = task.created_at >= service.updated_at and task.version >= service.spec_revision
    return is_since and task.spec_version == service.spec_version


def _failed_in_monitor_period(context: ServiceContext, task: Task) -> bool:
    """Return whether a task failed within the monitor period.

    A successful exit that needs no restart is not a failure.
    """
    spec = context.service.spec
    if not exited_on_its_own(task):
        return False
    if task.state is TaskState.COMPLETE and not should_restart(task.state, spec.restart.condition):
        return False
    return not task.ready_since or ready_duration_s(task) <= min_uptime_s(context.service)


def _predecessors(context: ServiceContext, tasks: Sequence[Task], head: Task) -> list[Task]:
    """Return the outdated tasks that the slot's newest task, `head`, replaces; none if `head` is not the current
    version.
    """
    if head.spec_version != context.service.spec_version:
        return []
    return [task for task in tasks if task.desired_state is not TaskState.REMOVE and context.is_outdated(task)]
