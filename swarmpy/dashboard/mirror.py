"""An in-memory copy of the cluster's objects, with the indexes that pages need. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from swarmpy.client.results import Change
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network
from swarmpy.model.reports.task_counts import TaskCounts, count_tasks
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.primary import find_primary, role_of
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class ClusterMirror:
    """The cluster's objects by id. `revision` is the store revision that they reflect, or 0 before the first load."""

    def __init__(self) -> None:
        self.revision = 0
        self.nodes: dict[str, Node] = {}
        self.services: dict[str, Service] = {}
        self.tasks: dict[str, Task] = {}
        self.networks: dict[str, Network] = {}
        self.configs: dict[str, Config] = {}
        self.secrets: dict[str, Secret] = {}
        self._tables: dict[type, dict[str, Any]] = {
            Node: self.nodes,
            Service: self.services,
            Task: self.tasks,
            Network: self.networks,
            Config: self.configs,
            Secret: self.secrets,
        }
        self._tasks_by_service: dict[str, dict[str, Task]] = {}
        self._tasks_by_node: dict[str, dict[str, Task]] = {}
        self._counts: dict[str, TaskCounts] = {}

    def apply(self, changes: Iterable[Change], revision: int) -> None:
        """Apply changes from a watch.

        A change that is older than the stored object is ignored. Such changes arrive because the watch replays what
        happened while the objects were first being listed.
        """
        for change in changes:
            row = change.object
            if isinstance(row, Service) and is_helper(row.name):  # hide helper services, as listings do
                continue
            table = self._tables[type(row)]
            before = table.get(row.id)
            if change.removed:
                table.pop(row.id, None)
            elif before is None or row.version >= before.version:
                table[row.id] = row
            if isinstance(row, Task):
                self._index(before, table.get(row.id))
                self._counts.pop(row.service_id, None)
            elif isinstance(row, Service):
                self._counts.pop(row.id, None)
            elif isinstance(row, Node):
                self._counts.clear()
        self.revision = revision

    def _index(self, before: Task | None, after: Task | None) -> None:
        if before is not None:
            for index, key in ((self._tasks_by_service, before.service_id), (self._tasks_by_node, before.node_id)):
                del index[key][before.id]
                if not index[key]:
                    del index[key]
        if after is not None:
            self._tasks_by_service.setdefault(after.service_id, {})[after.id] = after
            self._tasks_by_node.setdefault(after.node_id, {})[after.id] = after

    def tasks_of(self, service_id: str) -> Collection[Task]:
        return self._tasks_by_service.get(service_id, {}).values()

    def tasks_on(self, node_id: str) -> Collection[Task]:
        return self._tasks_by_node.get(node_id, {}).values()

    def counts(self, service: Service) -> TaskCounts:
        if service.id not in self._counts:
            self._counts[service.id] = count_tasks(
                service, self.tasks_of(service.id), self.nodes.get, self.nodes.values
            )
        return self._counts[service.id]

    def role(self, task: Task) -> str:
        """Return `primary` or `standby` for a task with a primary check."""
        tasks = () if task.primary_claim is None else self.tasks_of(task.service_id)
        return role_of(task, find_primary(tasks, self.nodes.get))

    def node_name(self, node_id: str) -> str:
        """Return a node's name, or its id if it has none or was removed."""
        node = self.nodes.get(node_id)
        return node.name if node is not None and node.name else node_id

    def task_name(self, task: Task) -> str:
        """Return `service.slot`, or `service.node` for a task of a global service."""
        service = self.services.get(task.service_id)
        return f"{service.name if service else task.service_id}.{task.slot or self.node_name(task.pinned_to)}"
