"""Finds the tasks that wait for a down node, by the rules in `absence.py`, and those that a drain waits for. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection
from typing import NamedTuple

from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.absence import JOB_WAIT_S, NETWORK_WAIT_S, FateDecision, SlotData, TaskFate, rule_on_task
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class TaskWait(NamedTuple):
    """A task that is not replaced although its node is down."""

    service: Service
    task: Task
    node: Node
    ruling: FateDecision

    @property
    def task_name(self) -> str:
        return f"{self.service.name}.{self.task.slot_id}"

    @property
    def is_for_data(self) -> bool:
        return self.ruling.fate is TaskFate.AWAITS_DATA

    @property
    def reason(self) -> str:
        """What the task waits for, as a phrase to print after the task's name."""
        why = {
            TaskFate.AWAITS_CONFIRMATION: "is down but may still run the only copy",
            TaskFate.AWAITS_DATA: "has its data",
            TaskFate.AWAITS_RESULT: f"is down but may still run the job, for up to {JOB_WAIT_S / 60:.0f} minutes",
            TaskFate.AWAITS_NETWORK: f"fell silent with most workers, for up to {NETWORK_WAIT_S / 60:.0f} minutes",
        }
        return f"waits for node {self.node.name}, which {why[self.ruling.fate]}"

    @property
    def description(self) -> str:
        """`reason`, and the command that ends the wait. No command is suggested that would give up data."""
        if self.is_for_data:
            return self.reason
        name = shlex.quote(self.node.name)
        if self.ruling.fate is TaskFate.AWAITS_NETWORK:
            return f"{self.reason}; to replace it now, an admin can run `swarmpy node replace-tasks {name}`"
        return f"{self.reason}; if the machine is off, an admin can run `swarmpy node confirm-off {name}`"


def find_waits(
    service: Service,
    tasks: Collection[Task],
    get_node: Callable[[str], Node | None],
    now: float,
    has_data: Callable[[Task], bool] | None = None,
) -> list[TaskWait]:
    """Return the service's tasks that wait for a down node, in slot order, except those that have a replacement.

    Args:
        tasks: all tasks of the service.
        now: the Unix time.
        has_data: returns whether a task's slot depends on data on the task's node. Clients do not know where the data
            is, so they pass None, and the service's settings decide.
    """
    nodes = ((task, get_node(task.node_id)) for task in tasks if task.occupies_node)
    silent = [(task, node) for task, node in nodes if node is not None and node.is_down]
    if not silent:
        return []
    latest = {task.slot_id: task for task in sorted(tasks, key=lambda task: task.created_at) if task.is_wanted}
    is_tied = bool(service.holding_mounts())
    waits = []
    for task, node in sorted(silent, key=lambda pair: pair[0].slot_id):
        data = SlotData.REQUIRED if (has_data(task) if has_data else is_tied) else SlotData.NONE
        ruling = rule_on_task(service, task, node, now, data=data)
        is_replaceable = bool(task.slot or task.iteration)  # no other node could run a global service's task
        # With `at_most_one`, the replacement cannot start, so the old task is awaited even if it is no longer wanted.
        is_awaited = latest.get(task.slot_id) is task or ruling.fate is TaskFate.AWAITS_CONFIRMATION
        if ruling.is_waiting and is_replaceable and is_awaited:
            waits.append(TaskWait(service, task, node, ruling))
    return waits


def tasks_to_drain(node: Node, tasks: Collection[Task]) -> list[Task]:
    """Return the tasks that keep a node's drain from ending. A node that is down cannot report that they stopped."""
    return [task for task in tasks if task.occupies_node] if node.is_drained and not node.is_down else []
