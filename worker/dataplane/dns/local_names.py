"""Names on networks of this node alone: of the tasks whose namespaces are served, as the worker says with these. Pure.

No manager tells of these networks, so nothing is in the endpoint table. A task is found from when its namespace is
served until it is let go of.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from swarmpy.worker.dataplane.dns.wire import is_name
from swarmpy.worker.dataplane.protocol import LocalPlace, TaskNamespace


class LocalNames:
    """Addresses by network and name, and tasks by network and address; names are lower-cased."""

    def __init__(self) -> None:
        self._tasks: dict[str, TaskNamespace] = {}
        self._named: defaultdict[tuple[str, str], dict[str, str]] = defaultdict(dict)
        self._networks: dict[str, dict[str, LocalPlace]] = {}  # by network and task

    def put(self, namespace: TaskNamespace) -> None:
        """Know a task by what it says now."""
        self.drop(namespace.task_id)
        self._tasks[namespace.task_id] = namespace
        for place in namespace.places:
            self._networks.setdefault(place.network_id, {})[namespace.task_id] = place
            for name in place.names:
                self._named[place.network_id, name.lower()][namespace.task_id] = place.address

    def drop(self, task_id: str) -> None:
        """Forget a task; of an unknown one it is done already."""
        before = self._tasks.pop(task_id, None)
        for place in before.places if before is not None else ():
            _discard(self._networks, place.network_id, task_id)
            for name in place.names:
                _discard(self._named, (place.network_id, name.lower()), task_id)

    def clear(self) -> None:
        """Forget all tasks."""
        self._tasks.clear()
        self._named.clear()
        self._networks.clear()

    def find(self, scope: Collection[str], name: str) -> tuple[str, ...]:
        """Return the addresses that a name has on some networks, `<name>.<network>` among the names; () for none.

        Args:
            scope: ids of networks. That of a task stands for the names that it alone has for others.
        """
        for task_id in sorted(scope):
            own = self._tasks.get(task_id)
            if own is not None and name in own.nicknames:
                name = own.nicknames[name].lower()
                break
        found = self._on(scope, name)
        base, _, network = name.rpartition(".")
        if found or not base:
            return found
        there = (next(iter(self._networks.get(network_id, {}).values()), None) for network_id in scope)
        return self._on([place.network_id for place in there if place and place.network.lower() == network], base)

    def _on(self, networks: Collection[str], name: str) -> tuple[str, ...]:
        addresses = (self._named.get((network_id, name), {}).values() for network_id in sorted(networks))
        return tuple(dict.fromkeys(address for there in addresses for address in there))

    def owner(self, scope: Collection[str], address: IPv4Address) -> tuple[str, ...] | None:
        """Return the labels that an address stands for; () if it is nobody's, None if it is of none of the networks.

        It is the first of its names that a record can hold: one of a container may be longer, or end with a dot.
        """
        places = [place for task in self._tasks.values() for place in task.places if place.network_id in scope]
        for place in places:
            names = place.names if place.address == str(address) else ()
            for labels in ((*name.split("."), *place.network.split(".")) for name in names):
                if is_name(labels):
                    return labels
        return () if any(address in IPv4Network(place.subnet) for place in places) else None


def _discard(groups: dict[Any, dict[str, Any]], key: object, task_id: str) -> None:
    """Remove a task from a group, and the group with its last task."""
    group = groups.get(key, {})
    group.pop(task_id, None)
    if not group:
        groups.pop(key, None)
