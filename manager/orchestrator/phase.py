"""The phase of each slot in a rolling update, derived from stored rows alone."""

from __future__ import annotations

import enum
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from swarmpy.manager.orchestrator.judge import Finding, failure_hint, judge_updated_slot
from swarmpy.manager.orchestrator.outlook import needs_space
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import is_free
from swarmpy.model.states import TaskState
from swarmpy.model.workload.absence import TaskFate
from swarmpy.model.workload.retries import is_retried
from swarmpy.model.workload.rollout_progress import prepare_grace_s
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import Symptom, VerdictState
from swarmpy.reasons import Reason


class SlotUpdatePhase(enum.Enum):
    """The phase of a slot in a rolling update.

    STEADY: not part of the update.
    IDLE: outdated, but nothing is running that the update could disrupt.
    OUTDATED: running an old template.
    WAITING: the new task has no node, and the update did not cost the slot its node; or the service allows one copy,
    and the old task's node is silent. The slot keeps the update open, but counts toward neither parallelism nor
    failures.
    SWITCHING: the new task is not ready yet, or is being monitored while the old one still serves.
    DONE: switched and ready.
    FAILED: `judge.py` has found a failure, or a new task looks broken and the last old task is lost.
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

    `since` is infinite while the slot waits for the repair of a node's program, so that it has no deadline. Unlike a
    WAITING slot, it counts toward the parallelism: otherwise the repair would replace all old tasks at once.

    `is_undisturbed` is set for an OUTDATED slot whose only task is ready. `is_kept` is set for the slot whose old task
    keeps serving until the new version is proven. `proves_at` is set while the task of an unproven version works; see
    `proof.py`. `needs_space` is set if the slot waits for the tasks of other slots to free a full disk. `reason` is the
    reason for a failure, and `hint` is advice about it. At `due_at` the slot may fail without any event, if its
    `symptoms` persist. `may_retry` is set if the new task gets a second try on another node at its deadline.
    """

    phase: SlotUpdatePhase
    task_id: str = ""
    since: float = 0.0
    note: str = ""
    is_undisturbed: bool = False
    is_kept: bool = False
    proves_at: float = 0.0
    needs_space: bool = False
    reason: Reason = Reason.NONE
    hint: str = ""
    due_at: float = math.inf
    symptoms: tuple[Symptom, ...] = ()
    may_retry: bool = False


STEADY: Final = SlotUpdateStatus(SlotUpdatePhase.STEADY)


def slot_update_status(context: ServiceContext, tasks: Sequence[Task]) -> SlotUpdateStatus | None:
    """Return the update status of a slot, given its tasks oldest first; None for a free slot."""
    if is_free(tasks):
        return None
    candidates = tasks if context.versions.is_in_rollout(tasks[-1]) else ()
    finding = judge_updated_slot(context, (task for task in candidates if _belongs_to_update(context, task)))
    if (task := finding.task) is not None and finding.state is VerdictState.BAD:
        hint = failure_hint(context, task, tasks)
        return SlotUpdateStatus(
            SlotUpdatePhase.FAILED, task.id, task.status_at, finding.text, reason=finding.reason, hint=hint
        )
    status = _progress(context, tasks, finding)
    if status.phase is not SlotUpdatePhase.SWITCHING:
        return status
    hint = failure_hint(context, tasks[-1], tasks) if tasks[-1].state is TaskState.RUNNING else ""
    may_retry = _may_retry_at_deadline(context, tasks)
    return replace(status, hint=hint, due_at=finding.due_at, symptoms=finding.symptoms, may_retry=may_retry)


def _may_retry_at_deadline(context: ServiceContext, tasks: Sequence[Task]) -> bool:
    """A second try may take the whole deadline again, so the slot's old task must serve meanwhile."""
    *older, head = tasks
    if not (head.is_wanted and head.node_id) or head.state is TaskState.READY or context.proof.is_working(head):
        return False
    return any(task.is_endpoint for task in context.nodes.live_tasks(older)) and context.gets_second_try(head)


def _progress(context: ServiceContext, tasks: Sequence[Task], finding: Finding) -> SlotUpdateStatus:
    """Return the status of a slot in which no failure has been found."""
    wanted_tasks = context.nodes.live_tasks(tasks)
    head = wanted_tasks[-1] if wanted_tasks else tasks[-1]
    newest = tasks[-1]
    if newest.awaits_program and not newest.is_wanted and not context.versions.is_outdated(newest):
        # Do not report the slot as outdated: the update would replace the rejected task at once, without its restart
        # delay.
        return SlotUpdateStatus(SlotUpdatePhase.SWITCHING, newest.id, math.inf, newest.readiness_problem)
    if context.versions.is_outdated(head):
        # Replacing a task that has not started disrupts nothing, unless an older task is still serving in the slot.
        runs = any(task.state >= TaskState.STARTING for task in wanted_tasks) or not wanted_tasks
        phase = SlotUpdatePhase.OUTDATED if runs else SlotUpdatePhase.IDLE
        is_undisturbed = len(wanted_tasks) == 1 and head.is_endpoint and not head.serves_no_port
        is_kept = any(map(context.proof.keeps, wanted_tasks))
        return SlotUpdateStatus(phase, head.id, is_undisturbed=is_undisturbed, is_kept=is_kept)
    before = _predecessors(context, tasks, head)
    if not before and not (context.versions.monitors_new_slots and _belongs_to_update(context, head)):
        return STEADY
    had_node = any(task.node_id for task in before)
    fates = [context.nodes.ruling(task).fate for task in tasks if task is not head and task.occupies_node]
    is_alone = bool(wanted_tasks) and all(
        context.nodes.ruling(task).fate is TaskFate.AWAITS_DATA for task in wanted_tasks[:-1]
    )
    if TaskFate.AWAITS_CONFIRMATION in fates or (is_alone and not head.node_id and not _released_node(context, tasks)):
        return SlotUpdateStatus(SlotUpdatePhase.WAITING, head.id, context.created_at(head), head.pending_reason)
    if finding.state is VerdictState.GOOD and len(wanted_tasks) <= 1:
        return SlotUpdateStatus(SlotUpdatePhase.DONE, head.id, head.created_at)
    if context.proof.is_working(head):
        proves_at = context.proof.proves_at(head)
        if len(wanted_tasks) == 1:
            return SlotUpdateStatus(SlotUpdatePhase.DONE, head.id, head.ready_since, proves_at=proves_at)
        since = max(context.trusted_at(head), proves_at)
        return SlotUpdateStatus(SlotUpdatePhase.SWITCHING, head.id, since, proves_at=proves_at)
    if context.nodes.awaits_repair(head):
        return SlotUpdateStatus(SlotUpdatePhase.SWITCHING, head.id, math.inf, head.readiness_problem)
    if not wanted_tasks and head is not finding.task:
        return SlotUpdateStatus(SlotUpdatePhase.DONE, head.id, head.status_at)
    problem = context.proof.readiness_problem(head)
    if before and _was_lost_while_serving(context, before[-1]) and context.proof.prolongs_outage(head):
        note = f"{problem}; the node of the last old task is down"
        return SlotUpdateStatus(
            SlotUpdatePhase.FAILED, head.id, head.status_at, note, reason=Reason.parse(head.status_reason)
        )
    since = context.created_at(head) if had_node else max(context.created_at(head), min(head.status_at, context.now))
    if head.state >= TaskState.READY:
        since = max(since, min(head.status_at, context.now))
    # The old task may have been kept until the version was proven, so that time does not count against this task.
    if head.state is TaskState.READY and context.proof.proven_at < math.inf:
        since = max(since, context.proof.proven_at)
    since += prepare_grace_s(context.service, head)
    if len(wanted_tasks) == 1:
        # No older task is serving, so the predecessors had to stop first. Allow for their stop grace period.
        since += context.versions.stop_timeout_s(task for task in tasks if task.desired_reason)
    is_blocked = len(wanted_tasks) == 1 and needs_space(context, head)
    return SlotUpdateStatus(SlotUpdatePhase.SWITCHING, head.id, since, problem, needs_space=is_blocked)


def _was_lost_while_serving(context: ServiceContext, task: Task) -> bool:
    return task.state is TaskState.RUNNING and context.nodes.is_lost(task)


def _released_node(context: ServiceContext, tasks: Sequence[Task]) -> bool:
    """Return whether the slot lost its node because of this update.

    That is so if the slot's last assigned task has stopped although its node still accepts tasks.

    This includes a task that failed before the update was resumed, and is being retried.
    """
    last = next((task for task in reversed(tasks) if task.node_id), None)
    if last is None or not context.nodes.is_on_available_node(last):
        return False
    service, versions = context.service, context.versions
    return last.version >= service.spec_revision or (is_retried(last, service) and not versions.is_outdated(last))


def _belongs_to_update(context: ServiceContext, task: Task) -> bool:
    """Return whether a task belongs to the current update, that is, it was written after the update was requested.

    Creation time alone is not enough, because the clock of the manager that accepted the update may be behind.
    """
    service = context.service
    is_since = task.created_at >= service.updated_at and task.version >= service.spec_revision
    return is_since and task.spec_version == service.spec_version


def _predecessors(context: ServiceContext, tasks: Sequence[Task], head: Task) -> list[Task]:
    """Return the outdated tasks that the slot's newest task, `head`, replaces.

    There are none unless `head` has the service's current version.
    """
    if head.spec_version != context.service.spec_version:
        return []
    return [task for task in tasks if task.desired_state is not TaskState.REMOVE and context.versions.is_outdated(task)]
