"""The table of networks and of tasks' addresses on them, with the diff that each update produces. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from swarmpy.model.networking.endpoints import EndpointsUpdate, Neighbour
from swarmpy.model.networking.network import NetworkRow


class NeighbourChanges(NamedTuple):
    """The IDs of what one update added, removed or modified. `services` are the services of the changed tasks."""

    tasks: frozenset[str] = frozenset()
    services: frozenset[str] = frozenset()
    networks: frozenset[str] = frozenset()


NO_NEIGHBOUR_CHANGES: Final = NeighbourChanges()


class NeighbourTable:
    """The tasks' addresses on networks (`Neighbour` rows), indexed by task ID, address, hostname and service.

    Rows that refer to unknown networks are kept.
    """

    def __init__(self) -> None:
        self._rows: dict[str, Neighbour] = {}
        self._networks: dict[str, NetworkRow] = {}
        self._owners: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        self._hosts: defaultdict[str, set[str]] = defaultdict(set)
        self._by_service: defaultdict[str, set[str]] = defaultdict(set)

    @property
    def rows(self) -> Mapping[str, Neighbour]:
        return MappingProxyType(self._rows)

    @property
    def networks(self) -> Mapping[str, NetworkRow]:
        return MappingProxyType(self._networks)

    def owner(self, network_id: str, address: str) -> Neighbour | None:
        """Return the task that has an address on a network. If several claim it, the lowest task ID wins."""
        owners = self._owners.get((network_id, address))
        return self._rows[min(owners)] if owners else None

    def tasks_with_hostname(self, hostname: str) -> frozenset[str]:
        """Return the IDs of the tasks with this hostname."""
        return frozenset(self._hosts.get(hostname, ()))

    def of_service(self, service_id: str) -> list[Neighbour]:
        """Return the entry of each of a service's tasks, ordered by task ID."""
        return [self._rows[task_id] for task_id in sorted(self._by_service.get(service_id, ()))]

    def apply(self, update: EndpointsUpdate) -> NeighbourChanges:
        """Apply an update and return the diff. The caller has already checked its revision."""
        networks = {} if update.complete else self._networks.copy()
        for network_id in update.removed_networks:
            networks.pop(network_id, None)
        networks.update((row.id, row) for row in update.networks)
        before = {t: self._rows[t] for t in self._removed_tasks(update)}
        incoming = {row.task_id: row for row in update.neighbours if self._rows.get(row.task_id) != row}
        before |= {t: self._rows[t] for t in incoming if t in self._rows}
        for row in before.values():
            self._drop(row)
        for row in incoming.values():
            self._add(row)
        known, self._networks = self._networks, networks
        changed = {n for n in (known.keys() | networks.keys()) if known.get(n) != networks.get(n)}
        services = {row.service_id for row in (*before.values(), *incoming.values())}
        return NeighbourChanges(frozenset(before.keys() | incoming.keys()), frozenset(services), frozenset(changed))

    def _removed_tasks(self, update: EndpointsUpdate) -> Iterable[str]:
        """Return the known tasks that an update removes. A task that it both removes and adds is kept."""
        stay = {row.task_id for row in update.neighbours}
        if update.complete:
            return self._rows.keys() - stay
        return [t for t in update.removed_neighbours if t in self._rows and t not in stay]

    def _drop(self, row: Neighbour) -> None:
        del self._rows[row.task_id]
        self._by_service[row.service_id].discard(row.task_id)
        if not self._by_service[row.service_id]:
            del self._by_service[row.service_id]
        for attachment in row.addresses:
            owners = self._owners[attachment.network_id, attachment.address]
            owners.discard(row.task_id)
            if not owners:
                del self._owners[attachment.network_id, attachment.address]
        if row.hostname:
            self._hosts[row.hostname].discard(row.task_id)
            if not self._hosts[row.hostname]:
                del self._hosts[row.hostname]

    def _add(self, row: Neighbour) -> None:
        self._rows[row.task_id] = row
        self._by_service[row.service_id].add(row.task_id)
        for attachment in row.addresses:
            self._owners[attachment.network_id, attachment.address].add(row.task_id)
        if row.hostname:
            self._hosts[row.hostname].add(row.task_id)
