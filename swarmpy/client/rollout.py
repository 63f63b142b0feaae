"""A snapshot of a service's rollout, with its tasks, for a client that is waiting for it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from swarmpy.client.progress import Progress
from swarmpy.model.states import TaskState
from swarmpy.model.workload.rollout_progress import is_withheld
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


@dataclass(frozen=True)
class Rollout:
    """The state of one change to a service. Tasks are listed oldest first.

    Attributes:
        version: the version that the change asked for. After a rollback, the service has a later one.
        new_tasks: the tasks that run that version.
        old_tasks: all others, including those that a rollback has started.
        outages: by task ID, a message for each task whose node is known to be down, or to need a repair before
            the task can become ready.
        exit_count: how many new tasks have ended by themselves.
        last_exits: the latest such task in each slot.
    """

    service: Service
    progress: Progress
    version: int
    new_tasks: tuple[Task, ...] = ()
    old_tasks: tuple[Task, ...] = ()
    outages: Mapping[str, str] = field(default_factory=dict)
    exit_count: int = 0
    last_exits: tuple[Task, ...] = ()

    def ready(self, tasks: Iterable[Task]) -> list[Task]:
        """Return the given tasks that receive the service's traffic."""
        return [
            task
            for task in tasks
            if task.is_endpoint and task.id not in self.outages and not is_withheld(self.service, task)
        ]


def is_stopping(task: Task) -> bool:
    """Return whether a task has been told to stop, and its program may still be running."""
    return task.desired_state > TaskState.RUNNING and TaskState.STARTING <= task.state <= TaskState.RUNNING
