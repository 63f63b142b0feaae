"""Tasks that hold addresses although the scheduler found no node for them. Pure."""

from __future__ import annotations

from collections import Counter

from swarmpy.model.task import Task


class UnplacedTasks:
    """The unplaced tasks whose addresses can be taken back for others.

    The first one of each service version keeps its addresses, so that the scheduler notices when a node fits. A
    version with such a task takes none from others; two versions could otherwise take each other's forever.
    """

    def __init__(self) -> None:
        self._versions: dict[str, dict[str, None]] = {}
        self._networks: dict[str, tuple[str, ...]] = {}
        self._reclaimable: Counter[str] = Counter()

    def add(self, task: Task) -> None:
        version_id = task.service_version_id
        tasks = self._versions.setdefault(version_id, {})
        networks = self._networks.setdefault(version_id, tuple(one.network_id for one in task.networks))
        if tasks and task.id not in tasks:
            self._reclaimable.update(networks)
        tasks[task.id] = None

    def discard(self, version_id: str, task_id: str) -> None:
        tasks = self._versions.get(version_id, {})
        if task_id not in tasks:
            return
        del tasks[task_id]
        if tasks:
            self._reclaimable -= Counter(self._networks[version_id])
        else:
            del self._versions[version_id], self._networks[version_id]

    def has_version(self, version_id: str) -> bool:
        return version_id in self._versions

    def reclaimable(self, network_id: str) -> int:
        """Return how many of a network's addresses can be taken back."""
        return self._reclaimable[network_id]

    def pop(self, network_id: str) -> str:
        """Remove and return the last task of the version with the most. `reclaimable` must not be 0."""
        on_network = (version_id for version_id, networks in self._networks.items() if network_id in networks)
        version_id = max(on_network, key=lambda one: len(self._versions[one]))
        task_id = next(reversed(self._versions[version_id]))
        self.discard(version_id, task_id)
        return task_id
