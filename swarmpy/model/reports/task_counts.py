"""Desired, running, ready and completed task counts of a service."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import desired_node_ids
from swarmpy.model.states import ModeKind, TaskState
from swarmpy.model.workload.rollout_progress import is_withheld
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


class TaskCounts(NamedTuple):
    desired: int
    running: int
    ready: int
    completed: int


def count_tasks(
    service: Service,
    tasks: Iterable[Task],
    get_node: Callable[[str], Node | None],
    all_nodes: Callable[[], Iterable[Node]],
) -> TaskCounts:
    """Count a service's tasks; for a job, only those of its latest run.

    `ready` counts only the tasks that get traffic. It excludes blue-green tasks on standby, and tasks that serve no
    port.
    """
    running = ready = 0
    pinned: set[str] = set()
    completed: set[SlotId] = set()
    iteration, running_state = service.iteration, TaskState.RUNNING
    for task in tasks:
        if task.iteration != iteration:
            continue
        # Enum members are singletons, and comparing by identity is twice as fast as by value.
        if task.desired_state is running_state and task.state is running_state:
            node = get_node(task.node_id)
            if node is None or not node.is_down:  # tasks on a down node keep a stale RUNNING state
                running += 1
                ready += task.ready and not is_withheld(service, task) and not task.serves_no_port
        if task.pinned_to and task.is_wanted:
            pinned.add(task.pinned_to)
        if task.iteration and task.state is TaskState.COMPLETE:
            completed.add(task.slot_id)
    mode = service.spec.mode
    desired = service.desired_replicas
    if mode.kind.is_global:
        # A paused node counts only if it already has a task.
        nodes = pinned | desired_node_ids(service.spec.task.placement, all_nodes())
        desired = len(nodes - {slot_id.node_id for slot_id in completed})
    elif mode.kind is ModeKind.REPLICATED_JOB:
        desired = mode.max_concurrent or mode.total_completions
    return TaskCounts(desired, running, ready, len(completed))
