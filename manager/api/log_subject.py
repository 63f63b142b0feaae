"""Resolves a log request to its services and tasks, and finds new tasks while the logs are followed."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass
from typing import Self

from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import CompactedError, Watch
from swarmpy.model.access.users import Role
from swarmpy.model.logs.search import LoggedTask
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


@dataclass(frozen=True, slots=True)
class LogSubject:
    """The target of a log request: the services with a `name` or in a `stack`, one service, or one task.

    `ref` is the name or id in the request; nodes use it to find the logs of removed tasks. `exists` is whether the
    target is still in the store.
    """

    ref: str = ""
    name: str = ""
    stack: str = ""
    service_id: str = ""
    task_id: str = ""
    exists: bool = True

    def __str__(self) -> str:
        return f"stack {self.stack}" if self.stack else f"task {self.ref}" if self.task_id else self.ref

    def has(self, service: Service) -> bool:
        """Return whether the request selects a service, and the caller may read that service's logs."""
        is_named = service.stack == self.stack if self.stack else service.name == self.name
        return (is_named or service.id == self.service_id) and current_caller().may(Role.LOG_READER, service.stack)

    def services(self, view: StoreView) -> list[Service]:
        named = view.find(SERVICES, "stack", self.stack) if self.stack else view.find(SERVICES, "name", self.name)
        return [
            service
            for service in (*named, view.get(SERVICES, self.service_id))
            if service is not None and self.has(service)
        ]

    def tasks(self, view: StoreView) -> list[Task]:
        """Return the stored tasks that the request selects. A service's rejected tasks are omitted: they never ran."""
        if self.task_id:
            return [task] if (task := view.get(TASKS, self.task_id)) else []
        tasks = (task for service in self.services(view) for task in view.find(TASKS, "service_id", service.id))
        return [task for task in tasks if task.state is not TaskState.REJECTED]


class TaskTracker:
    """Collects the tasks that a log request selects and that are assigned to nodes. Use it as a context manager.

    With `follow`, it watches every change in the store from the moment it is entered. It therefore also finds a task
    that was created and removed while the reader was busy, even if the service was removed too.

    Attributes:
        tasks: the tasks found so far, by id.
        has_gap: the reader paused for so long that changes were compacted, so removed tasks may be missing.
    """

    def __init__(self, store: ApiStore, subject: LogSubject, *, follow: bool) -> None:
        self.tasks: dict[str, LoggedTask] = {}
        self.has_gap = False
        self._store = store
        self._subject = subject
        self._follow = follow
        self._service_names: dict[str, str] = {}  # by id, including removed services
        self._new: list[LoggedTask] = []
        self._stack = ExitStack()
        self._watch: Watch | None = None

    def __enter__(self) -> Self:
        self._start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def take_new(self) -> list[LoggedTask]:
        """Return the tasks that no earlier call has returned."""
        try:
            commits = self._watch.drain() if self._watch else []
        except CompactedError:
            commits, self.has_gap = [], True
            self._stack.close()
            self._start()
        for commit in commits:
            for change in commit.changes_to(SERVICES):
                if change.after is not None and self._subject.has(change.after):
                    self._service_names[change.id] = change.after.name
                elif change.after is not None:
                    self._service_names.pop(change.id, None)
            for task in filter(None, (change.after for change in commit.changes_to(TASKS))):
                if task.id == self._subject.task_id or task.service_id in self._service_names:
                    self._add(task)
        new, self._new = self._new, []
        return new

    def has_ended(self) -> bool:
        """Return whether no more lines can follow: the subject's services are removed, and its tasks have stopped."""
        view = self._store.view()
        if self._subject.services(view):
            return False
        tasks = (view.get(TASKS, task_id) for task_id in (self._subject.task_id, *self.tasks))
        return all(task is None or task.state.is_stopped for task in tasks)

    def _start(self) -> None:
        if self._follow:
            self._watch = self._stack.enter_context(self._store.watch(SERVICES, TASKS))
        view = self._store.view()
        self._service_names.update((service.id, service.name) for service in self._subject.services(view))
        for task in self._subject.tasks(view):
            self._add(task)

    def _add(self, task: Task) -> None:
        if task.node_id and task.id not in self.tasks:
            service = self._store.view().get(SERVICES, task.service_id)
            name = service.name if service else self._service_names.get(task.service_id, "")
            self.tasks[task.id] = LoggedTask(
                task.id, task.service_id, name, slot=str(task.slot_id), node_id=task.node_id
            )
            self._new.append(self.tasks[task.id])
