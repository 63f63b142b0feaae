"""The exits that a reboot has caused, and which therefore use up no restart attempt. Pure.

All services of a stack start at once after a reboot. Here `web` has `restart: on-failure:3`, and needs `db`:

    time  db          web
      0   is lost     is lost        the reboot itself
      1   recovers    fails 5 times  `db` is starting, and only because of its node
     21   is ready    fails          this task had started before that
     40               fails          the first attempt

The backoff applies as usual. A dependency that crashes or misses its deadline no longer counts as starting.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import pairwise

from msgspec.structs import replace

from swarmpy.manager.orchestrator.history import creation_order
from swarmpy.manager.orchestrator.symptoms import restarting_until
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.old_formats import node_absence
from swarmpy.model.states import TaskState
from swarmpy.model.workload.restart import is_excused_loss
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


def is_caused_by_reboot(
    view: StoreView, service: Service, task: Task, now: float, is_silent: Callable[[str], bool]
) -> bool:
    """Return whether a task's exit uses up no restart attempt. `is_silent` says if a node's heartbeat is overdue."""
    if is_excused_loss(task):
        return True
    if task.state is not TaskState.FAILED or not service.stack or not service.spec.restart.max_attempts:
        return False
    peers = (peer for peer in view.find(SERVICES, "stack", service.stack) if peer.id != service.id)
    started_at = min(now, max(task.created_at, task.hold_until))
    return any(started_at <= _recovering_until(view, peer, now, is_silent) for peer in peers)


def _recovering_until(view: StoreView, service: Service, now: float, is_silent: Callable[[str], bool]) -> float:
    """Return the latest time at which a service was starting because of its nodes; 0 if it was not."""
    tasks = sorted(view.find(TASKS, "service_id", service.id), key=lambda task: (task.slot_id, creation_order(task)))
    displaced = {task.id: task for task in _displaced_tasks(view, tasks, now, is_silent)}
    return restarting_until(service, [displaced.get(task.id, task) for task in tasks], now) if displaced else 0.0


def _displaced_tasks(
    view: StoreView, tasks: list[Task], now: float, is_silent: Callable[[str], bool]
) -> Iterator[Task]:
    """Yield each task that starts, or will have to start, because of a node, as if this were its first start."""
    for before, task in pairwise(tasks):
        was_moved = before.desired_reason and before.spec_version == task.spec_version
        was_lost = before.status_reason == Reason.TASK_LOST
        if task.is_wanted and before.slot_id == task.slot_id and (was_moved or was_lost):
            yield replace(task, restarts=0, pending_reason="")
    # Nodes return in any order, so a task's loss may not have been reported or handled yet.
    for task in tasks:
        if task.desired_state is TaskState.RUNNING and (node := view.get(NODES, task.node_id)) is not None:
            absence = node_absence(node)
            if absence or is_silent(node.id) or task.status_reason == Reason.TASK_LOST:
                since = absence.since if absence else now
                yield replace(task, state=TaskState.STARTING, restarts=0, created_at=since)
