"""Caches that make repeated list requests cheap: service documents, task specs and container list entries."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from swarmpy.client import Client
from swarmpy.docker_json.container_summary import container_summary, format_status
from swarmpy.engine_api import container_ids
from swarmpy.model.networking.network import CONTAINER
from swarmpy.model.spec.container import Container
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

MAX_ENTRIES: Final = 5000
"""The maximum number of entries per cache; each takes a few kilobytes."""
DocumentFactory = Callable[[Service, Mapping[str, str]], dict[str, Any]]

MAX_SUMMARIES: Final = 1024
_UNENCODED_FIELDS: Final = ("Id", "Image", "ImageID", "SizeRw")
"""Fields that callers read; all others are stored as encoded JSON."""


class ServiceDocumentCache:
    """An LRU cache of JSON-encoded service documents by service ID and version; cleared when subnets change."""

    def __init__(self) -> None:
        self._entries: OrderedDict[str, tuple[int, dict[str, msgspec.Raw]]] = OrderedDict()
        self._subnets: Mapping[str, str] = {}

    def get(self, service: Service, subnets: Mapping[str, str], make: DocumentFactory) -> dict[str, msgspec.Raw]:
        """Return a service's document with each field already encoded as JSON.

        Args:
            subnets: the subnet of each network by ID. Pass the same object for all services of one list.
        """
        if subnets is not self._subnets:
            if subnets != self._subnets:
                self._entries.clear()
            self._subnets = subnets
        found = self._entries.get(service.id)
        if found is None or found[0] != service.version:
            document = make(service, subnets)
            found = service.version, {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in document.items()}
            self._entries[service.id] = found
        self._entries.move_to_end(service.id)
        while len(self._entries) > MAX_ENTRIES:
            self._entries.popitem(last=False)
        return found[1]


class TaskSpecCache:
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
        if len(self._by_task) > MAX_ENTRIES:
            self._by_task.popitem(last=False)
        return spec


class ContainerSummaryCache:
    """A cache of container list entries. An entry is rebuilt when its `Container` object is replaced by a change."""

    def __init__(self) -> None:
        self._entries: OrderedDict[str, tuple[Container, dict[str, Any]]] = OrderedDict()

    def get(self, container: Container, now: float) -> dict[str, Any]:
        """Return a container's list entry, to which the caller may add fields; `now` is Unix time."""
        known = self._entries.get(container.id)
        if known is None or known[0] is not container:
            row = to_docker_container(container_summary(container, now), container)
            packed = {
                key: row[key] if key in _UNENCODED_FIELDS else msgspec.Raw(msgspec.json.encode(row[key])) for key in row
            }
            known = self._entries[container.id] = container, packed
            if len(self._entries) > MAX_SUMMARIES:
                self._entries.popitem(last=False)
        return {**known[1], "Status": format_status(container.state, now)}


def to_docker_container(document: dict[str, Any], container: Container) -> dict[str, Any]:
    """Adapt a container document for Docker clients, converting container IDs to Docker's form."""
    document["Id"] = container_ids.to_docker_id(container.id)
    config = document.get("Config", {})
    if not (config.get("Entrypoint") or container.config.task.container.command):
        config["Entrypoint"] = None  # if a client sent an empty list back, it would override the image's
    host = document["HostConfig"]
    for name in ("NetworkMode", "PidMode", "IpcMode"):
        mode = host.get(name, "")
        if mode.startswith(CONTAINER):
            host[name] = f"{CONTAINER}{container_ids.to_docker_id(mode.removeprefix(CONTAINER))}"
    return document
