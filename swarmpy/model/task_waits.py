"""The tasks that wait for a node that is down, and what users are told about them. `absence.py` decides. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from swarmpy.model.absence import Ruling, SlotData, TaskFate, rule_on_task
from swarmpy.model.node import Node
from swarmpy.model.service import Service
from swarmpy.model.states import NodeState
from swarmpy.model.task import Task
from swarmpy.units import human_duration


class TaskWait(NamedTuple):
    """A task that is not replaced although its node is down."""

    service: Service
    task: Task
    node: Node
    ruling: Ruling

    @property
    def task_name(self) -> str:
        return f"{self.service.name}.{self.task.place}"

    def describe(self, now: float) -> str:
        """Return what the task waits for and how to end that, to follow its name. `now` is the Unix time."""
        waits, name = f"waits for node {self.node.name}, which", shlex.quote(self.node.name)
        if self.ruling.fate is TaskFate.AWAITS_DATA:
            return f"{waits} has its data"
        confirm = f"if the machine is off, an admin can run `swarmpy node confirm-off {name}`"
        if self.ruling.fate is TaskFate.AWAITS_CONFIRMATION:
            return f"{waits} is down but may still run the only copy; {confirm}"
        left = human_duration(max(self.ruling.until - now, 1.0)).lower()
        if self.ruling.fate is TaskFate.AWAITS_RESULT:
            return f"{waits} is down but may still run the job; it is given up in {left}, or {confirm}"
        return (
            f"{waits} fell silent together with most workers; it is replaced in {left}, or when an admin runs "
            f"`swarmpy node replace-tasks {name}`"
        )


def find_waits(
    service: Service,
    tasks: Collection[Task],
    get_node: Callable[[str], Node | None],
    now: float,
    has_data: Callable[[Task], bool] = lambda _: False,
) -> Iterator[TaskWait]:
    """Yield the waits of a service's tasks, except those of tasks that already have a replacement.

    Args:
        tasks: all tasks of the service.
        now: the Unix time.
        has_data: returns whether a task's slot depends on data on the task's node.
    """
    for task in tasks:
        node = get_node(task.node_id) if task.occupies_node else None
        if node is None or node.state is not NodeState.DOWN:
            continue
        data = SlotData.REQUIRED if has_data(task) else SlotData.NONE
        ruling = rule_on_task(service.spec, task, node, now, data=data)
        # The successor of the only copy is held back, so that task is awaited even if it is no longer wanted.
        if ruling.fate is TaskFate.AWAITS_CONFIRMATION or (ruling.is_waiting and _is_latest(task, tasks)):
            yield TaskWait(service, task, node, ruling)


def _is_latest(task: Task, tasks: Collection[Task]) -> bool:
    others = (other for other in tasks if other.is_wanted and other.created_at > task.created_at)
    return task.is_wanted and all(other.place != task.place for other in others)
