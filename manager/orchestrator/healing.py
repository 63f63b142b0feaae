"""The pace at which a service's unhealthy tasks get successors. Pure.

If no replica is healthy, the cause is often outside the service, such as its database. New tasks would all fail too, so
one slot tries for the others, which follow once any task is healthy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from swarmpy.model.states import TaskState
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

_TRIES_PER_NODE: Final = 5
"""A global service's slots take turns, since a successor may fail only because of the node that it is pinned to."""
_PREPARATION_S: Final = 60.0
"""How long the other slots wait for a task that cannot be scheduled or prepared."""
_NOT_PASSED: Final = (Reason.NOT_HEALTHY_YET, Reason.CHECK_PROGRAM_MISSING)
_EXITS: Final = (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)


def has_healthy_status(task: Task) -> bool:
    """Return whether a task passes its health check, whether or not it is ready."""
    has_passed = task.state is TaskState.RUNNING and task.status_reason not in _NOT_PASSED
    return has_passed and not task.is_unhealthy and not task.is_last_resort


def find_trial_slot(
    replicas: Iterable[Task], slot_tasks: Callable[[SlotId], Iterable[Task]], now: float
) -> SlotId | None:
    """Return the only slot that may try a successor: one that is starting a task, or else the lowest. None means any.

    Args:
        replicas: the tasks on reachable nodes that are meant to run, or whose exit is still to be handled.
        slot_tasks: returns all tasks of a slot, including those that have stopped.
    """
    ranks: dict[SlotId, tuple[int, bool]] = {}
    for task in sorted(replicas, key=lambda task: task.created_at):
        if has_healthy_status(task):
            return None
        is_stuck = task.state < TaskState.READY and now > task.created_at + _PREPARATION_S
        if task.awaits_healthy_successor or not (is_stuck or task.state is TaskState.RUNNING):
            turns = _count_turns(slot_tasks(task.slot_id)) if task.pinned_to else 0
            ranks[task.slot_id] = turns, task.awaits_healthy_successor
    return min(ranks, key=lambda slot: (ranks[slot], slot), default=None)


def _count_turns(tasks: Iterable[Task]) -> int:
    """Return how many turns a global service's slot has had.

    Only tasks that have failed count. If a waiting successor did, it could end its slot's turn, and its withdrawal
    would then give the turn back, without end.
    """
    failed = (task for task in tasks if task.awaits_healthy_successor or task.state in _EXITS)
    newest = max(failed, key=lambda task: task.created_at, default=None)
    return 0 if newest is None else newest.total_restarts // _TRIES_PER_NODE
