"""All logs of service tasks on a node, whether the tasks are still there or were removed."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from swarmpy.model.logs.search import LoggedTask, LogSelector
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.logs.retention import TaskEnding
from swarmpy.worker.logs.scan import SearchedLog
from swarmpy.worker.logs.store import LogStore

ServiceTasks = Callable[[], Mapping[str, tuple[Assignment, TaskStatus]]]


class LogCatalog:
    """Finds, keeps and purges logs. `tasks` returns the node's service tasks by id, even those being removed."""

    def __init__(self, store: LogStore, tasks: ServiceTasks) -> None:
        self.store = store
        self._archive = store.archive
        self._tasks = tasks

    async def keep(self, task: Assignment, status: TaskStatus) -> None:
        """Move a stopped service task's log to the archive, before its directory is deleted."""
        await self._archive.keep(self.store.directory(task.id), _ending(task, status), self._endings())

    def _endings(self) -> Iterator[TaskEnding]:
        # This lists the tasks only when it is iterated. All tasks of a removed job wait for the archive at once, and a
        # list for each of them would take quadratic memory.
        for task, status in self._tasks().values():
            if status.state.is_stopped:
                yield _ending(task, status)

    async def select(self, selector: LogSelector, node_id: str) -> list[SearchedLog]:
        """Return the selected logs. `node_id` is this node's."""
        if selector.requests is not None:
            store = self.store.requests
            routes = (route for route in await store.routes() if selector.selects_route(route, node_id))
            return [SearchedLog(route.as_task(), (str(store.directory(route)),)) for route in routes]
        archive = self._archive
        found = {
            log.task.id: SearchedLog(
                log.task, (str(archive.directory(log.task.id)),), log.first_at, log.last_at, is_removed=True
            )
            for log in await archive.logs()
            if selector.selects(log.task, node_id)
        }
        for task_id, (assignment, _) in self._tasks().items():
            if selector.selects(task := _logged_task(assignment), node_id):
                directories = (str(self.store.directory(task_id)), str(archive.directory(task_id)))
                found[task_id] = SearchedLog(task, directories)
        return list(found.values())

    async def purge(self, task_id: str) -> int:
        """Delete what a task has logged so far, and return its size. Raises OSError."""
        return await self.store.clear(task_id) + await self._archive.purge(task_id)

    async def purge_requests(self, selector: LogSelector, node_id: str) -> int:
        """Delete the request logs of the selected service, and return their size. Raises OSError."""
        store = self.store.requests
        routes = [route for route in await store.routes() if selector.selects(route.as_task(), node_id)]
        return sum([await store.purge(route) for route in routes])


def _logged_task(task: Assignment) -> LoggedTask:
    stack = task.version.labels.get(STACK_LABEL, "")
    return LoggedTask(task.id, task.service_id, task.version.name, stack, str(task.task_slot), task.node_id)


def _ending(task: Assignment, status: TaskStatus) -> TaskEnding:
    failed = status.state is TaskState.FAILED
    return TaskEnding(_logged_task(task), status.at, task.version.number, failed, status.exit_code)
