"""The services, tasks and containers that wait for an address, and the unplaced tasks that can give one up. Pure."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import NamedTuple

from swarmpy.manager.allocator.shares import AddressUser
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class AddressWaiterKind(enum.Enum):
    """The kind of object that is waiting: a service, a task or a standalone container."""

    SERVICE = enum.auto()
    TASK = enum.auto()
    CONTAINER = enum.auto()


class AddressRequest(NamedTuple):
    """A request for IP addresses by the service, task or standalone container whose id is `row_id`.

    `is_replacement` is set for a task if an earlier task of the same replica slot was assigned to a node.
    """

    row_id: str
    kind: AddressWaiterKind
    user: AddressUser
    version_id: str = ""
    is_replacement: bool = False


class AddressWaitQueues:
    """Wait queues by network. Replacements come first; the others are FIFO within each service version.

    Only as many waiters are woken as there are free addresses, to avoid a thundering herd.
    """

    def __init__(self) -> None:
        self._queues: dict[str, dict[_QueueKey, dict[str, AddressRequest]]] = {}

    @property
    def networks(self) -> Sequence[str]:
        """The ids of the networks that have waiters."""
        return tuple(self._queues)

    def add(self, network_id: str, request: AddressRequest) -> None:
        key = _QueueKey(request.is_replacement, request.kind, request.version_id or request.row_id)
        self._queues.setdefault(network_id, {}).setdefault(key, {})[request.row_id] = request

    def pop(self, network_id: str, count: int, can_serve: Callable[[AddressRequest], bool]) -> list[AddressRequest]:
        """Remove and return the first `count` waiters of a network that can be served."""
        queues = self._queues.get(network_id, {})
        woken: list[AddressRequest] = []
        for key in sorted(queues, key=lambda waiter: not waiter.is_replacement) if count else ():
            queue = queues[key]
            # The requests of one service version for additional replicas are all alike, so stop at the first request
            # that cannot be served. Requests for replacement tasks are each checked.
            servable = (filter if key.is_replacement else takewhile)(can_serve, queue.values())
            first = list(islice(servable, count - len(woken)))
            woken += (queue.pop(request.row_id) for request in first)
            if not queue:
                del queues[key]
        if not queues:
            self._queues.pop(network_id, None)
        return woken


class _QueueKey(NamedTuple):
    is_replacement: bool
    kind: AddressWaiterKind
    group_id: str


def task_request(service: Service | None, task: Task) -> AddressRequest:
    """Return a task's request for addresses, with `is_replacement` unset. `service` is None if it was removed."""
    stack, name = (service.stack, service.name) if service is not None else ("", "")
    user = AddressUser(stack, name, task.slot_key)
    return AddressRequest(task.id, AddressWaiterKind.TASK, user, task.service_version_id)


def vip_request(service: Service) -> AddressRequest:
    return AddressRequest(service.id, AddressWaiterKind.SERVICE, AddressUser(service.stack, service.name, service.id))


def container_request(container: ContainerAttachment) -> AddressRequest:
    return AddressRequest(container.id, AddressWaiterKind.CONTAINER, AddressUser("", "", container.id))


def is_replacement(view: StoreView, task: Task) -> bool:
    """Return whether a task replaces an earlier task of the same replica that had been assigned to a node."""
    return task.restarts > 0 or any(other.node_id for other in view.find(TASKS, "slot", task.slot_key))


class UnplacedTasks:
    """The unplaced tasks whose addresses can be taken back for others.

    The first unplaced task of each service version keeps its addresses, so that the scheduler notices when a node fits.
    A version with an unplaced task takes no addresses from other versions. Otherwise two versions could take each
    other's addresses forever.
    """

    def __init__(self) -> None:
        self._versions: dict[str, dict[str, None]] = {}
        self._networks: dict[str, tuple[str, ...]] = {}
        self._reclaimable: Counter[str] = Counter()

    def add(self, task: Task) -> None:
        version_id = task.service_version_id
        tasks = self._versions.setdefault(version_id, {})
        networks = self._networks.setdefault(version_id, tuple(network.network_id for network in task.networks))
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
        """Remove and return the id of an unscheduled task that can give up its address on a network.

        The task is the last one of the service version that has the most unscheduled tasks there. Call this only if
        `reclaimable(network_id)` is above 0.
        """
        on_network = (version_id for version_id, networks in self._networks.items() if network_id in networks)
        version_id = max(on_network, key=lambda key: len(self._versions[key]))
        task_id = next(reversed(self._versions[version_id]))
        self.discard(version_id, task_id)
        return task_id
