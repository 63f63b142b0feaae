"""The reasons for a task to leave its slot, as one table. Pure.

A new reason is a row of `DEPARTURES`, and a scenario in `tests/testdata/orchestrator/`.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from swarmpy.manager.orchestrator.healing import has_healthy_status
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.successors import must_not_rerun
from swarmpy.manager.orchestrator.symptoms import STEADY_PROBE_S
from swarmpy.manager.policy.pending_reasons import is_blocked_by_predecessor
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.states import KeptFiles, TaskState
from swarmpy.model.workload.absence import TaskFate
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

HANDOVER_TIMEOUT_S: Final = 60.0
"""How long a task on a drained node waits for its successor, and a successor waits beyond a stop grace period."""

MAX_SUCCESSOR_RESTARTS: Final = 5
"""After this many restarts of its successor, a task on a drained node is stopped anyway."""


class Urgency(enum.IntEnum):
    """When a task gets a successor."""

    NEVER = 0
    IN_TURN = 1  # when the update reaches its slot
    NOW = 2
    LOST = 3  # now, and the task no longer counts as running


@dataclass(frozen=True, slots=True)
class Departure:
    """A reason to leave a slot. The functions take the task and, if they have a third argument, its successor.

    Attributes:
        stops_first: whether the task must stop before its successor starts.
        reason: the stop reason; empty to name the successor instead.
        keeps_serving: whether the task waits for a successor at all.
        is_cured_by: whether the successor is still of use. If it is not, the task keeps the slot.
        deadline: the wall-clock time at which the task stops waiting for a successor that does not work.
    """

    urgency: Urgency
    applies: Callable[[ServiceContext, Task], bool]
    stops_first: Callable[[ServiceContext, Task], bool]
    reason: Callable[[ServiceContext, Task], str] = lambda *_: ""
    keeps_serving: Callable[[ServiceContext, Task], bool] = lambda *_: True
    is_cured_by: Callable[[ServiceContext, Task, Task], bool] = lambda *_: True
    deadline: Callable[[ServiceContext, Task, Task], float] = lambda *_: math.inf


def _must_stop_out_of_turn(context: ServiceContext, task: Task) -> bool:
    is_stop_first_update = context.versions.is_outdated(task) and context.versions.is_stop_first(task)
    return is_stop_first_update or context.is_job or context.versions.must_not_overlap(task)


def _could_continue(context: ServiceContext, task: Task) -> bool:
    """Return whether a lost task may have started, and would be of use if its node returned."""
    is_useful = task.desired_state is TaskState.RUNNING or must_not_rerun(context, task)
    return is_useful and context.nodes.ruling(task).fate is TaskFate.REPLACEABLE


def _can_hand_over(context: ServiceContext, task: Task) -> bool:
    return task.state is TaskState.RUNNING and not context.is_job and not must_not_rerun(context, task)


def _drain_deadline(context: ServiceContext, _task: Task, successor: Task) -> float:
    is_stuck = (successor.pending_reason and not successor.node_id) or successor.restarts >= MAX_SUCCESSOR_RESTARTS
    return 0.0 if is_stuck else context.deadline(successor.created_at, HANDOVER_TIMEOUT_S)


def _is_replaced_as_unhealthy(context: ServiceContext, task: Task) -> bool:
    is_due = task.awaits_healthy_successor and _can_hand_over(context, task) and not context.nodes.is_on_down_node(task)
    return is_due and context.trial_slot in (None, task.slot_id)


def _unhealthy_deadline(context: ServiceContext, task: Task, successor: Task) -> float:
    """Stop an unhealthy task if that makes capacity for its successor, or lets a healthy standby become ready."""
    if successor.node_id:
        must_stop = has_healthy_status(successor) and not task.is_last_resort
    else:
        frees_capacity = context.nodes.is_on_available_node(task) and not context.nodes.needs_repair(task.node_id)
        must_stop = frees_capacity and is_blocked_by_predecessor(successor, was_offered=False)
    return 0.0 if must_stop else math.inf


def _keeps_failing_smoke_test(context: ServiceContext, task: Task) -> bool:
    """Return whether a task has failed its smoke test for so long that only another node could save its version."""
    if task.status_reason != Reason.SMOKE_TEST_FAILED or task.ready or not context.gets_second_try(task):
        return False
    since = context.symptoms.find(task, Reason.SMOKE_TEST_FAILED, context.now).since
    return context.now >= max(since, context.excused_until) + STEADY_PROBE_S


def _has_stale_files(context: ServiceContext, task: Task) -> bool:
    """Return whether a task may have loaded files that a rollback has taken back, and no update is replacing it."""
    is_stale = task.id in context.service.stale_tasks and not context.versions.is_outdated(task)
    return is_stale and not context.is_job and not must_not_rerun(context, task)


def _is_in_turn(context: ServiceContext, task: Task, successor: Task) -> bool:
    """Return False for an unprepared successor that may date from when the task's node was down.

    All tasks on that node got their successors at the same time. Now that the node is back, an update must replace
    them one by one, or it would stop them all together.

    The time of a node's return is not stored, so its last change stands in for it. After any other change of the node,
    the update only creates the successor again.
    """
    node = context.nodes.get(task.node_id)
    if not is_reachable(node) or successor.state >= TaskState.READY or successor.restarts:
        return True
    return not successor.created_at < node.updated_at <= context.now


def _is_updated_by(context: ServiceContext, task: Task, successor: Task) -> bool:
    """While an update is paused, a successor has the task's own version. That only helps it to an eligible node."""
    is_better = successor.spec_version != task.spec_version or not context.versions.fits_placement(task.node_id)
    return is_better and _is_in_turn(context, task, successor)


_NODE_LOST: Final = Departure(
    Urgency.LOST,
    applies=lambda context, task: context.nodes.is_lost(task),
    stops_first=_must_stop_out_of_turn,
    reason=lambda context, task: context.nodes.eviction_reason(task),
    keeps_serving=_could_continue,
)
_NODE_CORDONED: Final = Departure(  # it has no deadline, because a reboot can wait
    Urgency.NOW,
    applies=lambda context, task: context.nodes.moves_for_reboot(task),
    stops_first=lambda context, task: context.versions.must_not_overlap(task),
    reason=lambda context, task: context.nodes.eviction_reason(task),
    keeps_serving=_can_hand_over,
)
_NODE_DRAINED: Final = replace(
    _NODE_CORDONED, applies=lambda context, task: context.nodes.is_on_drained_node(task), deadline=_drain_deadline
)
_NODE_FAULTY: Final = replace(  # it has no deadline either, because a task that serves is better than none
    _NODE_CORDONED, applies=lambda context, task: context.nodes.moves_for_fault(task)
)
_UNHEALTHY: Final = Departure(
    Urgency.NOW,
    applies=_is_replaced_as_unhealthy,
    stops_first=lambda context, task: task.kept_files is KeptFiles.DATA or _must_stop_out_of_turn(context, task),
    reason=lambda _, task: task.not_ready_reason or "unhealthy",
    deadline=_unhealthy_deadline,
)
_SMOKE_TEST_FAILED: Final = Departure(
    Urgency.NOW,
    applies=_keeps_failing_smoke_test,
    stops_first=_must_stop_out_of_turn,
    reason=lambda _, task: f"failed its smoke test: {task.not_ready_reason}",
    keeps_serving=lambda *_: False,
)
_FILES_RETURNED: Final = replace(
    _NODE_CORDONED, applies=_has_stale_files, reason=lambda *_: "a rollback has restored its project directory"
)
_OUTDATED: Final = Departure(
    Urgency.IN_TURN,
    applies=lambda context, task: context.versions.is_outdated(task),
    stops_first=lambda context, task: context.versions.is_exclusive(task) or context.versions.is_stop_first(task),
    is_cured_by=_is_updated_by,
)
_REBALANCED: Final = replace(
    _OUTDATED, applies=lambda context, task: context.versions.is_moving(task), is_cured_by=_is_in_turn
)
_STAYS: Final = Departure(
    Urgency.NEVER,
    applies=lambda *_: True,
    stops_first=lambda context, task: context.versions.is_exclusive(task),
    is_cured_by=lambda *_: False,
)

DEPARTURES: Final = (
    _NODE_LOST,
    _NODE_CORDONED,
    _NODE_DRAINED,
    _NODE_FAULTY,
    _UNHEALTHY,
    _SMOKE_TEST_FAILED,
    _FILES_RETURNED,
    _REBALANCED,
    _OUTDATED,
    _STAYS,
)


def find_departure(context: ServiceContext, task: Task) -> Departure:
    """Return the first row that applies to a task."""
    return next(departure for departure in DEPARTURES if departure.applies(context, task))
