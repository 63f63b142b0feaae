"""Documents of services, kept in the form in which they are sent: who asks for all of them mostly had them before."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from swarmpy.client import Client
from swarmpy.model.service import Service
from swarmpy.model.spec import TaskSpec
from swarmpy.model.task import Task

MOST: Final = 5000
"""How many are kept, each of some kilobytes."""
Make = Callable[[Service, Mapping[str, str]], dict[str, Any]]


class ServiceDocuments:
    """By a service's id and version, which changes with all that is in the document but the networks' subnets."""

    def __init__(self) -> None:
        self._kept: OrderedDict[str, tuple[int, dict[str, msgspec.Raw]]] = OrderedDict()
        self._subnets: Mapping[str, str] = {}

    def get(self, service: Service, subnets: Mapping[str, str], make: Make) -> dict[str, msgspec.Raw]:
        """Return a service's document, each of its fields as JSON.

        Args:
            subnets: of the networks that there are, by id: the same mapping for all services of a list.
        """
        if subnets is not self._subnets:
            if subnets != self._subnets:
                self._kept.clear()
            self._subnets = subnets
        found = self._kept.get(service.id)
        if found is None or found[0] != service.version:
            document = make(service, subnets)
            found = service.version, {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in document.items()}
            self._kept[service.id] = found
        self._kept.move_to_end(service.id)
        while len(self._kept) > MOST:
            self._kept.popitem(last=False)
        return found[1]


class TaskSpecs:
    """A cache of the specs of tasks from earlier service versions, each of which costs a call to a manager."""

    def __init__(self) -> None:
        self._by_task: OrderedDict[str, TaskSpec] = OrderedDict()

    async def get(self, client: Client, task: Task) -> TaskSpec:
        """Return the spec that a task was created from.

        Raises:
            SwarmError: NOT_FOUND, the task has been deleted.
        """
        spec = self._by_task.pop(task.id, None) or (await client.tasks.get(task.id))[1].task
        self._by_task[task.id] = spec
        if len(self._by_task) > MOST:
            self._by_task.popitem(last=False)
        return spec
