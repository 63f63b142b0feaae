"""Counts a service's ready replicas, and tells a slot that is stuck from one that is only starting. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.placement.required_capabilities import blocking_faults
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.restart import time_since_start_allowed_s
from swarmpy.model.workload.rollout_progress import is_withheld, prepare_grace_s
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

STARTUP_GRACE_S: Final = 30.0
"""How long a task may take to become ready before its slot counts as stuck."""
CRASH_LOOP_RESTARTS: Final = 2
STABLE_AFTER_S: Final = 60.0
"""How long a task in a crash loop must stay up for the loop to be over; the restart backoff uses the same time."""

_FAILURES: Final = (TaskState.FAILED, TaskState.REJECTED)
_SLOT_THEN_AGE: Final = attrgetter("slot", "pinned_to", "created_at", "restarts")


@dataclass(frozen=True, slots=True)
class StuckSlot:
    """A slot without a stable, ready task.

    `task` is the slot's unhealthy task, or else its newest. `crashed` is the task that most recently stopped by itself,
    and may be `task`. `since` is a Unix time, or 0 if unknown.
    """

    task: Task
    crashed: Task | None
    since: float


@dataclass(frozen=True, slots=True)
class ReplicaCount:
    """A service's replica counts, and the first of its stuck slots if there is one."""

    desired: int
    ready: int
    stuck: StuckSlot | None = None


def count_replicas(
    service: Service,
    tasks: Collection[Task],
    down: Container[str],
    now: float,
    is_excused: Callable[[Task], bool] = lambda _: False,
) -> ReplicaCount:
    """Count the desired and the ready replicas of a service that is not a job.

    A replica whose task has completed and will not be restarted does not count as desired. Nor does a global service's
    task on a node that is down, because no other node could run that task.

    Args:
        down: the ids of the nodes that are down.
        is_excused: returns whether a slot's newest task is known not to be stuck.
    """
    mode, replicas, running = service.spec.mode, service.desired_replicas, TaskState.RUNNING
    # This repeats the test in `Task.is_endpoint` for speed: in a healthy cluster, this loop is most of the work.
    serving = [t for t in tasks if t.ready and t.state is running is t.desired_state and t.node_id not in down]
    serving = [task for task in serving if not (task.closed_ports and task.serves_no_port)]
    if service.release.unpromoted_versions or service.release.min_serving_version:
        serving = [task for task in serving if not is_withheld(service, task)]
    stable = {t.slot or t.pinned_to for t in serving if not (t.restarts and _is_in_crash_loop(t, now))}
    if not mode.kind.is_global and len(stable) >= replicas:
        return ReplicaCount(replicas, replicas)
    others = [t for t in tasks if (t.slot or t.pinned_to) not in stable and t.pinned_to not in down]
    others.sort(key=_SLOT_THEN_AGE)
    by_slot = {t.slot or t.pinned_to: t for t in others if t.desired_state is not TaskState.REMOVE}
    # An older task stands for its slot if its replacement was stopped, as in a rollback.
    by_slot |= {key: t for t in others if t.is_wanted and by_slot[key := t.slot or t.pinned_to].desired_reason}
    newest = by_slot.values()
    needed = [
        task for task in newest if task.desired_state <= running or _was_abandoned(task) or _was_evicted(service, task)
    ]
    completed = sum(task.state is TaskState.COMPLETE and task.is_settled for task in newest)
    unhealthy = next((StuckSlot(t, None, 0.0) for t in others if t.is_unhealthy and t.node_id not in down), None)
    return ReplicaCount(
        desired=len(stable) + len(needed) if mode.kind.is_global else max(0, replicas - completed),
        ready=len({task.slot or task.pinned_to for task in serving}),
        stuck=unhealthy
        or next(filter(None, (_check_slot(task, others, now) for task in needed if not is_excused(task))), None),
    )


def is_in_first_pull(view: StoreView, service: Service, task: Task, now: float) -> bool:
    """Return whether a replica that has never run is pulling its image, or has only just finished.

    Nothing was up before, so the wait is no outage. A node reports a pull that stalls, which ends the grace at once.
    """
    node = view.get(NODES, task.node_id)
    if node is None or node.is_down or blocking_faults(node.description.program_faults, service.spec.task):
        return False
    slot = view.find(TASKS, "slot", task.slot_key)
    if not task.is_wanted or task.restarts or any(other.ready_since or other.state in _FAILURES for other in slot):
        return False
    if task.state > TaskState.PREPARING:
        return 0 <= now - task.status_at < STARTUP_GRACE_S
    return now - task.created_at < prepare_grace_s(service, task)


def last_failure(tasks: Iterable[Task]) -> Task | None:
    """Return the newest task that failed or was rejected."""
    return max((task for task in tasks if task.state in _FAILURES), key=attrgetter("created_at"), default=None)


def _check_slot(task: Task, history: Sequence[Task], now: float) -> StuckSlot | None:
    """Return a `StuckSlot` if a replica is stuck rather than just starting; otherwise None.

    `task` is the newest task of the replica's slot. `history` includes the slot's tasks, oldest first.
    """
    if _was_abandoned(task):
        return StuckSlot(task, task, task.status_at)
    if task.desired_reason and task.desired_state > TaskState.RUNNING:  # evicted
        return StuckSlot(task, None, 0.0)
    is_overdue = now - task.created_at >= STARTUP_GRACE_S
    if _is_in_crash_loop(task, now) or (is_overdue and (task.state.is_stopped or task.hold_until > now)):
        stopped = (task for task in reversed(history) if task.state.is_stopped and not task.desired_reason)
        crashed = next((other for other in stopped if other.slot_id == task.slot_id), None)
        if not task.state.is_stopped:
            crashed = task.previous_run or crashed
        return StuckSlot(task, crashed, task.attempts_since if task.attempts == task.restarts else 0.0)
    if task.restarts and not task.ready and (unhealthy := _unhealthy_predecessor(task, history)):
        return StuckSlot(task, unhealthy, task.attempts_since)
    if task.may_be_serving and not task.ready:  # it serves, while its node waits for its check's program
        return None
    if task.serves_no_port:
        return StuckSlot(task, None, task.created_at) if is_overdue else None
    # A task that was ready earlier does not record when it stopped being ready, so the time is given as 0.
    if task.ready_since and not task.state.is_stopped:
        return StuckSlot(task, None, 0.0)
    if is_overdue or (task.pending_reason and not task.node_id):
        return StuckSlot(task, None, task.created_at)
    return None


def _unhealthy_predecessor(task: Task, history: Sequence[Task]) -> Task | None:
    """Return the task that `task` replaces, if its failure shows that the replica is stuck.

    The replica is stuck if the replaced task never became ready, or if that task and the task before it both failed
    their health checks. A task that takes over a minute to fail resets the count of restarts, so that count does not
    show such a loop.
    """
    earlier = [other for other in history if other.slot_id == task.slot_id and other.created_at < task.created_at][-2:]
    if not earlier or earlier[-1].state is not TaskState.FAILED or earlier[-1].spec_version != task.spec_version:
        return None
    last = earlier[-1]
    was_stuck = not last.ready_since and task.created_at - last.created_at >= STARTUP_GRACE_S
    return last if was_stuck or [other.status_reason for other in earlier] == [Reason.UNHEALTHY] * 2 else None


def _was_abandoned(task: Task) -> bool:
    """Return whether a slot's newest task failed, and the restart policy does not replace it."""
    return task.state in _FAILURES and task.is_settled


def _was_evicted(service: Service, task: Task) -> bool:
    """Return whether a task was evicted from its node, and the restart policy does not replace it."""
    never_restarts = service.spec.restart.condition is RestartCondition.NONE
    return never_restarts and bool(task.desired_reason) and not service.spec.mode.kind.is_global


def _is_in_crash_loop(task: Task, now: float) -> bool:
    return task.restarts >= CRASH_LOOP_RESTARTS and time_since_start_allowed_s(task, now) < STABLE_AFTER_S
