"""One record for each task of a slot: why it leaves, whether its successor may overlap it, and what it waits for. Pure.

The records are the only input of the planner (`slot.py`). A task is *live* if it is meant to run and is not lost. The
newest live task is the *head*, and it is the successor of every other task.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from swarmpy.manager.orchestrator.departures import HANDOVER_TIMEOUT_S, Departure, Urgency, find_departure
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.successors import Succession, find_healing_succession, find_succession
from swarmpy.manager.policy.pending_reasons import is_blocked_by_predecessor
from swarmpy.manager.policy.update_policy import has_fallen_back, is_rollback, prefers_start_first
from swarmpy.manager.volumes.hostnames import effective_hostname
from swarmpy.model import old_formats
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.states import TaskState
from swarmpy.model.workload.restart import restart_delay_end
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


class Awaited(enum.Enum):
    """What a task waits for before it stops."""

    NOTHING = enum.auto()
    SUCCESSOR = enum.auto()  # a successor that works or, if the task stops first, is prepared
    PROOF = enum.auto()  # the successor's monitor period, or the proof of its version (`proof.py`)
    CAPACITY = enum.auto()  # a stop-first successor instead of this one, since no node has capacity for both
    WITHDRAWAL = enum.auto()  # the withdrawal of its successor: it keeps the slot after all


class Wait(NamedTuple):
    """A task runs until the wall-clock time `until`. If its wait is the same then, it is stopped with `reason`."""

    awaited: Awaited
    until: float = math.inf
    reason: str = ""


class TaskOutlook(NamedTuple):
    """All that the planner knows about a task.

    Attributes:
        reason: the stop reason of a task that must leave now.
        stops_first: no successor may start while this task is meant to run.
        holds_head_until: the wall-clock time until which a held head waits for this task to obey a request to stop; 0
            if it does not. For the head itself, this is the end of its restart delay.
        is_in_the_way: it may be running, so that a successor that must not overlap it has to be held.
    """

    task: Task
    urgency: Urgency
    reason: str
    stops_first: bool
    wait: Wait
    holds_head_until: float
    is_in_the_way: bool


class SlotOutlook(NamedTuple):
    """The records of a slot's tasks, oldest first, and what may follow the newest, at the wall-clock time `now`."""

    records: Sequence[TaskOutlook]
    succession: Succession
    now: float

    @property
    def newest(self) -> Task:
        return self.records[-1].task

    @property
    def is_occupied(self) -> bool:
        return any(record.is_in_the_way for record in self.records)


def read_slot(context: ServiceContext, tasks: Sequence[Task]) -> SlotOutlook:
    """Return the outlook of a slot that is in use, given its tasks oldest first."""
    *older, head = context.nodes.live_tasks(tasks) or tasks[-1:]
    records = []
    for task in tasks:
        departure = find_departure(context, task)
        stops_first, reason = departure.stops_first(context, task), departure.reason(context, task)
        if task in older:
            stops_first = stops_first or _was_made_to_wait(context, task, departure, head)
            wait = _wait_for_head(context, task, departure, head, older, stops_first=stops_first)
        elif _waits_for_successor(context, task, departure, tasks):
            wait = Wait(Awaited.SUCCESSOR)
        else:
            wait = Wait(Awaited.NOTHING, 0.0, reason)
        holds_until = _holds_head_until(context, task, head)
        is_in_the_way = _is_in_the_way(context, task, stops_first=stops_first)
        records.append(TaskOutlook(task, departure.urgency, reason, stops_first, wait, holds_until, is_in_the_way))
    find = find_healing_succession if head.awaits_healthy_successor else find_succession
    return SlotOutlook(records, find(context, tasks[-1]), context.now)


def _waits_for_successor(context: ServiceContext, task: Task, departure: Departure, tasks: Sequence[Task]) -> bool:
    """Return whether the head or a lost task is still meant to run, because no other task has taken over."""
    is_replaced = context.nodes.is_lost(task) and any(_takes_over(context, other, task, departure) for other in tasks)
    return departure.keeps_serving(context, task) and not is_replaced


def _is_in_the_way(context: ServiceContext, task: Task, *, stops_first: bool) -> bool:
    """Return whether a successor that must not overlap the task has to wait for it.

    A task without a node counts too, since the scheduler may place it before this plan is stored.
    """
    must_not_overlap = stops_first if task.node_id else context.versions.is_exclusive(task)
    return (task.occupies_node and not context.nodes.is_lost(task)) or (task.is_wanted and must_not_overlap)


def _wait_for_head(
    context: ServiceContext, task: Task, departure: Departure, head: Task, older: Sequence[Task], *, stops_first: bool
) -> Wait:
    """Return the wait of one of the `older` live tasks. The first case that applies decides."""
    reason, is_update = departure.reason(context, task), departure.urgency is Urgency.IN_TURN

    def after_proof(replaced: str, *, is_stop_first: bool) -> Wait:
        until = context.proof.holds_until(task, is_stop_first=is_stop_first) if is_update else 0.0
        return Wait(Awaited.PROOF, until, reason or replaced)

    is_abandoned = all(_is_left_by_update(context, other, head) for other in older)
    is_working = context.proof.is_working(head) and not is_abandoned
    trusted_at = context.trusted_at(head) if any(other.is_endpoint for other in older) else 0.0
    is_ahead = task.is_endpoint or (task.state is TaskState.RUNNING and head.state < TaskState.STARTING)
    if is_update and _lacks_capacity_for_both(context, task, head):
        return Wait(Awaited.CAPACITY)
    if is_working and context.now >= trusted_at:
        return after_proof(f"replaced by task {head.id}", is_stop_first=False)
    if is_ahead and not departure.is_cured_by(context, task, head):
        return Wait(Awaited.WITHDRAWAL)
    if task.state < TaskState.RUNNING:
        return Wait(Awaited.NOTHING, 0.0, f"superseded by task {head.id}")
    if is_working:
        return Wait(Awaited.PROOF, trusted_at)
    if not is_abandoned and _must_make_way(context, task, head, stops_first=stops_first):
        return after_proof(context.versions.replacement_reason(task, head.spec_version), is_stop_first=True)
    return Wait(Awaited.SUCCESSOR, departure.deadline(context, task, head), reason)


def _was_made_to_wait(context: ServiceContext, task: Task, departure: Departure, head: Task) -> bool:
    """Return whether `head` was set up for stop-first, whatever the order is now, as when it took the hostname."""
    is_fallback = departure.urgency is Urgency.IN_TURN and has_fallen_back(context.service, head)
    return is_fallback or head.hostname == effective_hostname(task)


def _is_left_by_update(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether the update that was replacing a serving task with `head` has been superseded or rolled back."""
    is_unfinished = task.is_endpoint and task.spec_version != head.spec_version
    # During a canary stage no task counts as outdated, so compare the templates too.
    is_superseded = context.versions.is_outdated(head) or context.versions.has_other_template(head.spec_version)
    return is_unfinished and is_superseded and not context.nodes.is_leaving(task)


def _lacks_capacity_for_both(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether an update that is start-first by default, not by the user's choice, must become stop-first."""
    is_start_first = head.desired_state is TaskState.RUNNING and prefers_start_first(context.service)
    return is_start_first and task.occupies_node and _needs_capacity_of(context, task, head)


def _needs_capacity_of(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether `head` has no node, and might get one if the task stopped."""
    is_blocked = is_blocked_by_predecessor(head, was_offered=head.desired_state is TaskState.READY)
    return not head.node_id and is_blocked and not context.nodes.needs_repair(task.node_id)


def _must_make_way(context: ServiceContext, task: Task, head: Task, *, stops_first: bool) -> bool:
    """Return whether `head` can get no further until the task has stopped, and could then start."""
    if not head.node_id:
        return stops_first and _needs_capacity_of(context, task, head) and context.versions.fits_placement(task.node_id)
    if context.nodes.needs_repair(head.node_id) or context.nodes.is_on_down_node(head):
        return False
    reason = head.status_reason or old_formats.status_reason(head.error, head.not_ready_reason)
    needs_resource = reason == Reason.HELD_BY_OTHER_TASK or needs_space(context, head)  # such as a port or a GPU
    return (head.node_id == task.node_id and needs_resource) or (stops_first and head.state >= TaskState.READY)


def needs_space(context: ServiceContext, head: Task) -> bool:
    """Return whether a rollback's new task waits for disk space that the service's other tasks hold.

    This applies only to rollbacks. For an update, it is not worth stopping tasks that may free too little space.
    """
    return head.status_reason == Reason.DISK_HELD_BY_SERVICE and is_rollback(context.service)


def _takes_over(context: ServiceContext, task: Task, lost: Task, departure: Departure) -> bool:
    """Return whether `task` works or has completed or, if the `lost` task stops first, is about to start."""
    if not is_reachable(context.nodes.get(task.node_id)):
        return False
    if task.is_wanted and departure.stops_first(context, lost):
        return task.state >= TaskState.READY or task.desired_state is TaskState.RUNNING
    return context.proof.is_working(task) or (task.state is TaskState.COMPLETE and task.created_at > lost.created_at)


def _holds_head_until(context: ServiceContext, task: Task, head: Task) -> float:
    """A task that may be writing to the slot's data, or whose silent node the swarm waits for, has no time limit.

    If a fault of its node keeps it from stopping, it is given up like a task on a down node.
    """
    if task is head:
        return restart_delay_end(head, context.service.spec.restart, context.now)
    stopping = msgspec.structs.replace(task, desired_state=TaskState.SHUTDOWN)
    if not context.nodes.is_stopping(stopping):
        return 0.0
    may_be_given_up = context.nodes.moves_for_fault(task) and not context.service.at_most_one
    if (context.versions.is_exclusive(task) and not may_be_given_up) or context.nodes.ruling(stopping).is_waiting:
        return math.inf
    # The task was asked to stop when the head was created, or when the head became READY (by its node's clock).
    prepared_at = min(head.status_at, context.now) if head.state is TaskState.READY else 0.0
    timeout_s = context.versions.stop_timeout_s([task]) + HANDOVER_TIMEOUT_S
    return context.deadline(max(head.created_at, prepared_at), timeout_s)
