"""DNS names on node-local networks. Pure.

Managers do not know these networks, so they are not in the endpoint table. The worker sends the names with each task's
namespace, and they resolve for as long as that namespace is registered.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from swarmpy.worker.dataplane.dns.wire import is_valid_name
from swarmpy.worker.dataplane.protocol import LocalNetworkEndpoint, TaskNamespace


class LocalNetworkNameIndex:
    """An index of tasks on node-local networks, for forward and reverse lookups. Names are lower-cased."""

    def __init__(self) -> None:
        self._tasks: dict[str, TaskNamespace] = {}
        self._named: defaultdict[tuple[str, str], dict[str, str]] = defaultdict(dict)
        self._networks: dict[str, dict[str, LocalNetworkEndpoint]] = {}  # by network and task

    def put(self, namespace: TaskNamespace) -> None:
        """Add or replace a task's names."""
        self.drop(namespace.task_id)
        self._tasks[namespace.task_id] = namespace
        for endpoint in namespace.local_endpoints:
            self._networks.setdefault(endpoint.network_id, {})[namespace.task_id] = endpoint
            for name in endpoint.names:
                self._named[endpoint.network_id, name.lower()][namespace.task_id] = endpoint.address

    def drop(self, task_id: str) -> None:
        """Remove a task. Unknown tasks are ignored."""
        before = self._tasks.pop(task_id, None)
        for endpoint in before.local_endpoints if before is not None else ():
            _discard(self._networks, endpoint.network_id, task_id)
            for name in endpoint.names:
                _discard(self._named, (endpoint.network_id, name.lower()), task_id)

    def clear(self) -> None:
        self._tasks.clear()
        self._named.clear()
        self._networks.clear()

    def find(self, scope: Collection[str], name: str) -> tuple[str, ...]:
        """Return the addresses of `name` or `<name>.<network>` on the given networks, or () if there are none.

        Args:
            scope: network IDs. If it also has a task's ID, the aliases that only this task uses for other tasks resolve
                too.
        """
        for task_id in sorted(scope):
            own = self._tasks.get(task_id)
            if own is not None and name in own.nicknames:
                name = own.nicknames[name].lower()
                break
        found = self._lookup(scope, name)
        base, _, network = name.rpartition(".")
        if found or not base:
            return found
        candidates = (next(iter(self._networks.get(network_id, {}).values()), None) for network_id in scope)
        return self._lookup(
            [endpoint.network_id for endpoint in candidates if endpoint and endpoint.network.lower() == network], base
        )

    def _lookup(self, networks: Collection[str], name: str) -> tuple[str, ...]:
        addresses = (self._named.get((network_id, name), {}).values() for network_id in sorted(networks))
        return tuple(dict.fromkeys(address for candidates in addresses for address in candidates))

    def owner(self, scope: Collection[str], address: IPv4Address) -> tuple[str, ...] | None:
        """Return the DNS name of the task that has `address`, as labels for a PTR record.

        Return () if no task has the address, and None if the address is outside the networks in `scope`.
        The task's first valid DNS name is used, because a container name may be too long or end with a dot.
        """
        endpoints = [
            endpoint
            for task in self._tasks.values()
            for endpoint in task.local_endpoints
            if endpoint.network_id in scope
        ]
        for endpoint in endpoints:
            names = endpoint.names if endpoint.address == str(address) else ()
            for labels in ((*name.split("."), *endpoint.network.split(".")) for name in names):
                if is_valid_name(labels):
                    return labels
        return () if any(address in IPv4Network(endpoint.subnet) for endpoint in endpoints) else None


def _discard(groups: dict[Any, dict[str, Any]], key: object, task_id: str) -> None:
    """Remove a task from a group, and delete the group if it becomes empty."""
    group = groups.get(key, {})
    group.pop(task_id, None)
    if not group:
        groups.pop(key, None)
