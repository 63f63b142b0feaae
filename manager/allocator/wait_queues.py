"""Per-network queues of the services, tasks and containers waiting for an address. Pure."""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import NamedTuple

from swarmpy.manager.allocator.shares import AddressUser


class AddressWaiterKind(enum.Enum):
    """The kind of object that is waiting: a service, a task or a standalone container."""

    SERVICE = enum.auto()
    TASK = enum.auto()
    CONTAINER = enum.auto()


class AddressRequest(NamedTuple):
    """A row's request for addresses. `is_replacement` means that a task's slot has had a node before."""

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
        for key in sorted(queues, key=lambda one: not one.is_replacement) if count else ():
            queue = queues[key]
            # The new slots of a version are all alike, so a long queue costs one check.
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
