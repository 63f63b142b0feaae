"""API operations on tasks. Tasks are read-only; users change them through the service's spec."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.api.paging import MAX_SCANNED_ROWS, ResultPage, has_prefix, page_limit, read_page
from swarmpy.manager.api.resolve import find_task
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task


class TasksApi:
    """Gets and lists tasks."""

    def __init__(self, store: ApiStore) -> None:
        self._store = store

    def get(self, ref: str) -> tuple[Task, ServiceVersion | None]:
        """Return a task and its service version, without registry credentials."""
        view = self._store.view()
        task = find_task(view, ref)
        version = view.get(SERVICE_VERSIONS, task.service_version_id)
        return task, msgspec.structs.replace(version, pull_auth=None) if version is not None else None

    def list(self, wanted: pb.TaskFilter, page: pb.Page) -> ResultPage[Task]:
        """Return one page of the tasks that pass the filter. Filters by service or node use an index."""
        ids, services, nodes = tuple(wanted.ids), set(wanted.service_ids), set(wanted.node_ids)
        states, slots = set(wanted.desired_states), set(wanted.slots)

        def matches(task: Task) -> bool:
            return (
                has_prefix(task.id, ids)
                and (not services or task.service_id in services)
                and (not nodes or task.node_id in nodes)
                and (not states or int(task.desired_state) in states)
                and (not slots or task.slot in slots)
            )

        view = self._store.view()
        for index, keys in (("service_id", services), ("node_id", nodes)):
            # Each page reads the whole index bucket, so with very many tasks a table scan is cheaper.
            if keys and sum(view.count(TASKS, index, key) for key in keys) <= MAX_SCANNED_ROWS:
                tasks = (t for key in keys for t in view.find(TASKS, index, key))
                return _paginate(tasks, page, matches, view.revision)
        return read_page(view, TASKS, page, matches)


def _paginate(tasks: Iterable[Task], page: pb.Page, matches: Callable[[Task], bool], revision: int) -> ResultPage[Task]:
    limit = page_limit(page)
    rows = sorted((t for t in tasks if t.id > page.token and matches(t)), key=lambda t: t.id)
    more = len(rows) > limit
    return ResultPage(rows[:limit], rows[limit - 1].id if more else "", revision)
