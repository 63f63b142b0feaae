"""The containers that use each volume. Derived on demand, so there is no reference count that a crash could spoil."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import normalize_source
from swarmpy.model.storage.sent_directories import SentDirectory
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.containerd.types import Container
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.templates import expand
from swarmpy.worker.volume.store import Volume


class ContainerRecords(Protocol):
    """The interface for listing containerd's container records."""

    async def list(self, *filters: str) -> tuple[Container, ...]: ...


@dataclass(frozen=True, slots=True)
class VolumeUsage:
    """A snapshot of which containers use which volumes.

    It has container ids by mount source path and by volume name, the ids of all containers, and the ids of the
    standalone containers.
    """

    by_path: Mapping[str, Collection[str]]
    by_name: Mapping[str, Collection[str]]
    container_ids: Collection[str]
    standalone_ids: Collection[str]

    def containers_using(self, volume: Volume, mountpoint: str) -> set[str]:
        """Return the containers that use a volume, running or not."""
        owner = [volume.task_id] if volume.task_id in self.container_ids else []
        return {*self.by_path.get(mountpoint, ()), *self.by_name.get(volume.name, ()), *owner}


class VolumeUsageReader:
    """Reads volume usage from containerd's records and, for containers that were never started, from their specs."""

    def __init__(
        self,
        containers: ContainerRecords,
        tasks: Callable[[], Iterable[Assignment]],
        node: Callable[[], NodeInfoForTasks],
    ) -> None:
        """
        Args:
            tasks: returns all service and standalone containers assigned to this node, started or not.
        """
        self._containers = containers
        self._tasks = tasks
        self._node = node

    def written_by(self, is_running: Callable[[str], bool]) -> set[str]:
        """Return the volumes that running replicas write to. `is_running` takes a task's id."""
        return {name for task in self._tasks() if is_running(task.id) for name in written_volumes(task, self._node())}

    def written_paths(self) -> set[str]:
        """Return the bind mount sources that the node's replicas write to, whether they run or not."""
        return {path for task in self._tasks() for path in written_paths(task, self._node())}

    async def usage(self) -> VolumeUsage:
        """Return the current usage.

        Raises:
            SwarmError: UNAVAILABLE, containerd is not reachable.
        """
        by_path, by_name = defaultdict[str, set[str]](set), defaultdict[str, set[str]](set)
        for container in await self._containers.list():
            for source in _mount_sources(container):
                by_path[source].add(container.id)
        node, container_ids, standalone_ids = self._node(), set(), set()
        async for task in iterate_cooperatively(self._tasks()):
            container_ids.add(task.id)
            if task.local:
                standalone_ids.add(task.id)
            for name in _volume_names(task, node):
                by_name[name].add(task.id)
        return VolumeUsage(by_path, by_name, container_ids, standalone_ids)


def written_volumes(task: Assignment, node: NodeInfoForTasks) -> set[str]:
    """Return the names of the volumes that hold a service replica's data. Empty if the task is not a replica."""
    local = mounts_of(task.version.task).local if task.slot and not task.local else ()
    return {expand(record.volume, task, node) for record in local if record.volume}


def sent_volumes(task: Assignment) -> list[tuple[str, SentDirectory]]:
    """Return the task's sent directories that a volume keeps, each with the volume's name."""
    kept = (directory for directory in task.version.sent_directories if directory.root)
    return [(directory.volume(task.version.labels.get(STACK_LABEL, "")), directory) for directory in kept]


def written_paths(task: Assignment, node: NodeInfoForTasks) -> set[str]:
    """Return the bind mount sources that a replica writes to; none if its templates are invalid, as it cannot run."""
    local = mounts_of(task.version.task).local if task.slot and not task.local else ()
    try:
        return {normalize_source(expand(record.mount.source, task, node)) for record in local if not record.volume}
    except SwarmError:
        return set()


def _mount_sources(container: Container) -> Collection[str]:
    mounts = container.spec.get("mounts")
    if not isinstance(mounts, list):
        return ()
    return {str(mount["source"]) for mount in mounts if isinstance(mount, dict) and "source" in mount}


def _volume_names(task: Assignment, node: NodeInfoForTasks) -> Collection[str]:
    """Return the names of the volumes that a task asks for; none if its templates are invalid, as it cannot run."""
    try:
        names = {expand(volume, task, node) for volume in mounts_of(task.version.task).volumes} - {""}
        return names.union(name for name, _ in sent_volumes(task))
    except SwarmError:
        return ()
