"""Tracks the tasks that exit while a client waits for their service, so that it can report them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.run_once import restart_policy
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task

EARLY_S: Final = 60.0
"""A task that exits within this time has failed to start.

Exits that happened more than this long before the client began to wait are ignored.
"""


class ExitHistory:
    """Counts a version's crashes, rejections and unexpected exits. `now` is the Unix time at the start of the wait."""

    def __init__(self, now: float) -> None:
        self._since = now - EARLY_S
        self._seen: set[str] = set()
        self._latest: dict[SlotId, Task] = {}
        self._has_snapshot = False
        self.count = 0

    def add_snapshot(self, service: Service, tasks: Iterable[Task]) -> None:
        """Add a snapshot of all tasks. In the first snapshot, tasks that ended long before the wait are ignored."""
        for task in sorted(tasks, key=lambda task: task.created_at):
            if not self._has_snapshot and task.state > TaskState.RUNNING and task.status_at < self._since:
                self._seen.add(task.id)
            self.add(service, task)
        self._has_snapshot = True

    def add(self, service: Service, task: Task) -> None:
        if task.id not in self._seen and has_exited_unexpectedly(service, task):
            self._seen.add(task.id)
            self._latest[task.slot_id] = task
            self.count += 1

    @property
    def latest(self) -> tuple[Task, ...]:
        """The latest task in each slot that exited unexpectedly, ordered by the time of the exit."""
        return tuple(sorted(self._latest.values(), key=lambda task: task.status_at))

    def latest_of(self, place: SlotId) -> Task | None:
        return self._latest.get(place)


def has_exited_unexpectedly(service: Service, task: Task) -> bool:
    """Return whether a task ended unexpectedly.

    That excludes a task that was told to stop, finished its work, or failed because of a broken program on its node.
    """
    if task.desired_reason or task.desired_state is TaskState.REMOVE or task.has_program_fault:
        return False
    if task.state is TaskState.COMPLETE:
        return restart_policy(service, task).condition is RestartCondition.ANY
    return task.state in (TaskState.FAILED, TaskState.REJECTED)
