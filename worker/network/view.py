"""A view of the cluster's networks, built from endpoint updates: tasks' addresses and ports, and VIP backends. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv4Network
from typing import NamedTuple

from swarmpy.model.networking import endpoints
from swarmpy.model.networking.endpoints import (
    Backend,
    EndpointsUpdate,
    NodeAddress,
    ServiceEndpoint,
    TaskHostPorts,
    Transport,
)
from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.networking.weights import weighted_cycle
from swarmpy.worker.dataplane.endpoints import EndpointDiff, EndpointTable
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.nft.vip import Vip, VipPort
from swarmpy.worker.network.snapshot import PrivatePort


class TaskAddress(NamedTuple):
    """An address at which a task accepts TCP connections.

    It is either one `port` on the task's node, or the task's own address on a network, with all ports. `vip` is the VIP
    of the task's service on that network, if any. `service_id` is set only for a former primary.
    """

    task_id: str
    address: str
    port: int = 0
    network_id: str = ""
    vip: str = ""
    service_id: str = ""


@dataclass(slots=True)
class PendingNetworkChanges:
    """The network changes that have not been applied yet.

    It records the changed VIPs by network, the networks whose members changed, and whether the nodes or the private
    ports changed. `urgent` is set if a VIP changed other than by gaining backends, because delaying that would affect
    clients.
    """

    vips: defaultdict[str, set[IPv4Address]] = field(default_factory=lambda: defaultdict(set))
    neighbours: set[str] = field(default_factory=set)
    nodes: bool = False
    urgent: bool = False
    private_ports: bool = False

    def add(self, later: PendingNetworkChanges) -> None:
        """Merge later changes into this object."""
        for network_id, addresses in later.vips.items():
            self.vips[network_id] |= addresses
        self.neighbours |= later.neighbours
        self.nodes |= later.nodes
        self.urgent |= later.urgent
        self.private_ports |= later.private_ports


class NetworkView:
    """Tracks networks, neighbours and VIPs from endpoint updates.

    `is_known` is false until the first complete update has arrived.
    """

    def __init__(self, data_address: str) -> None:
        """Create an empty view.

        Args:
            data_address: this node's data address, used to recognize its own tasks.
        """
        self._data_address = data_address
        self._table = EndpointTable()
        self._vips: dict[str, dict[IPv4Address, Vip]] = {}
        self._vips_by_service: dict[str, dict[str, IPv4Address]] = {}
        self._members: defaultdict[str, dict[str, tuple[str, str]]] = defaultdict(dict)  # addresses by network and task
        self._joined: dict[str, frozenset[str]] = {}
        self._nodes: dict[str, NodeAddress] = {}
        self._host_ports: dict[str, TaskHostPorts] = {}
        self._suspects: set[TaskAddress] = set()
        self._had_clients: dict[str, set[str]] = {}  # the present and former primaries, by service
        self._pending = PendingNetworkChanges()
        self.is_known = False

    @property
    def revision(self) -> int:
        return self._table.revision

    def apply(self, update: EndpointsUpdate) -> None:
        """Apply an update. Stale updates are ignored."""
        if not update.complete and update.revision < self.revision:
            return
        self._update_nodes(update)  # first, because the same update may remove the rows of a lost node's tasks
        change = self._table.apply(update)
        assert change is not None, "the update is not stale"
        self.is_known = self.is_known or update.complete
        self._update_host_ports(update)
        self._refresh_tasks(change.moves.tasks)
        self._rebuild_vips(self._affected_services(change))
        self._track_primaries(change.changed | change.removed)

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Replace the set of nodes that this node cannot reach."""
        self._rebuild_vips(self._table.set_unreachable_nodes(node_ids).changed)

    def _track_primaries(self, service_ids: Iterable[str]) -> None:
        table = self._table
        for service_id in service_ids:
            known = self._had_clients.pop(service_id, None)
            if not table.has_primary(service_id):
                continue
            if known is None:  # any task may have been the primary before this worker started
                known = {row.task_id for row in table.neighbours.of_service(service_id)}
                known.update(backend.task_id for backend in table.standbys(service_id))
            existing = {task_id for task_id in known if task_id in table.neighbours.rows or task_id in self._host_ports}
            self._had_clients[service_id] = existing.union(backend.task_id for backend in table.members(service_id))

    def former_primaries(self) -> frozenset[TaskAddress]:
        """Return the addresses of the tasks that may have been their service's primary, and are not now."""
        found: set[TaskAddress] = set()
        for service_id, task_ids in self._had_clients.items():
            former = task_ids.difference(backend.task_id for backend in self._table.backends(service_id))
            rows = filter(None, map(self._table.neighbours.rows.get, former))
            addresses = self._addresses_of(rows, filter(None, map(self._host_ports.get, former)))
            found.update(address._replace(service_id=service_id) for address in addresses)
        return frozenset(found)

    def avoided_addresses(self) -> frozenset[TaskAddress]:
        """Return the addresses of the tasks that get no new traffic, because their nodes are unreachable."""
        table = self._table
        if not table.unreachable_nodes:
            return frozenset()
        avoided = {backend.task_id for service_id in table.services for backend in table.avoided(service_id)}
        return frozenset(backend for backend in self.unreachable_addresses() if backend.task_id in avoided)

    def unreachable_addresses(self) -> Iterator[TaskAddress]:
        """Yield the addresses of all tasks on the nodes that this node cannot reach."""
        return self._addresses_on(self._table.unreachable_nodes)

    def remote_addresses(self) -> Iterator[TaskAddress]:
        """Yield the addresses of all tasks on other nodes."""
        return self._addresses_on({row.node_id for row in self._nodes.values() if row.address != self._data_address})

    def has_address(self, address: TaskAddress) -> bool:
        """Return whether the managers still list the task that this address belongs to."""
        return address.task_id in (self._host_ports if address.port else self._table.neighbours.rows)

    def _update_nodes(self, update: EndpointsUpdate) -> None:
        nodes = {} if update.complete else {n: a for n, a in self._nodes.items() if n not in update.removed_nodes}
        nodes.update((row.node_id, row) for row in update.nodes)
        if nodes == self._nodes:
            return
        self._suspects.update(self._addresses_on({n for n, old in self._nodes.items() if _is_lost(old, nodes.get(n))}))
        self._pending.nodes |= {row.address for row in nodes.values()} != {row.address for row in self._nodes.values()}
        self._pending.private_ports |= _ipv6_addresses(nodes) != _ipv6_addresses(self._nodes)
        self._nodes = nodes

    def _update_host_ports(self, update: EndpointsUpdate) -> None:
        for task_id in [*self._host_ports] if update.complete else update.removed_host_ports:
            self._pending.private_ports |= self._host_ports.pop(task_id, None) is not None
        self._host_ports.update((row.task_id, row) for row in update.host_ports)
        self._pending.private_ports |= bool(update.host_ports)

    def pop_suspects(self) -> set[TaskAddress]:
        """Return the addresses of tasks that may have vanished without closing their connections.

        These are the tasks on nodes that are down, or that were down, removed or rebooted since the last call.
        """
        suspects, self._suspects = self._suspects, set()
        return suspects.union(self._addresses_on({n for n, row in self._nodes.items() if row.is_down}))

    def _addresses_on(self, node_ids: Collection[str]) -> Iterator[TaskAddress]:
        """Yield the addresses at which this node reaches the tasks on these nodes."""
        if node_ids:
            rows = (row for row in self._table.neighbours.rows.values() if row.node_id in node_ids)
            yield from self._addresses_of(rows, (row for row in self._host_ports.values() if row.node_id in node_ids))

    def _addresses_of(
        self, rows: Iterable[endpoints.Neighbour], host_ports: Iterable[TaskHostPorts]
    ) -> Iterator[TaskAddress]:
        for row in rows:
            vips = self._vips_by_service.get(row.service_id, {})
            for attached in row.addresses:
                yield TaskAddress(
                    row.task_id, attached.address, 0, attached.network_id, str(vips.get(attached.network_id, ""))
                )
        for task in host_ports:
            for port in task.ports:
                address = port.reached_at(task.node_addr)
                # Skip a port that another node has bound to loopback: here, that address would mean this node.
                is_reachable = address == task.node_addr or not address.startswith("127.")
                if port.transport is Transport.TCP and is_reachable and ipv4_addresses([address]):
                    yield TaskAddress(task.task_id, address, port.port)

    def pop_changes(self) -> PendingNetworkChanges:
        """Return and clear the changes since the last call."""
        pending, self._pending = self._pending, PendingNetworkChanges()
        return pending

    @property
    def nodes(self) -> frozenset[IPv4Address]:
        """The data addresses of the cluster's nodes; empty until a manager sends them."""
        return ipv4_addresses(row.address for row in self._nodes.values())

    @property
    def private_ports(self) -> frozenset[PrivatePort]:
        """The task ports in the whole cluster that only nodes may connect to.

        Host-mode ports are public, and are left out. They are the ports whose `address` is set.

        A task without a container may listen on all addresses, so each port is also listed with its node's
        IPv6 addresses.
        """
        ipv6 = _ipv6_addresses(self._nodes)
        return frozenset(
            PrivatePort(address, port.transport, port.port)
            for row in self._host_ports.values()
            for address in (row.node_addr, *ipv6.get(row.node_id, ()))
            for port in row.ports
            if not port.address
        )

    @property
    def host_ports(self) -> Collection[TaskHostPorts]:
        """The ports of all tasks on their nodes."""
        return self._host_ports.values()

    @property
    def services(self) -> Collection[ServiceEndpoint]:
        return self._table.services.values()

    @property
    def networks(self) -> Mapping[str, NetworkRow]:
        return self._table.neighbours.networks

    @property
    def subnets(self) -> frozenset[IPv4Network]:
        """The subnets of the cluster's networks."""
        return frozenset(IPv4Network(row.subnet) for row in self._table.neighbours.networks.values() if row.subnet)

    def neighbours(self, network_id: str) -> tuple[Neighbour, ...]:
        """Return each address on a network with the node that hosts it, including this node's."""
        return tuple(_neighbour(*addresses) for addresses in self._members.get(network_id, {}).values())

    def remote_backends(self, network_id: str) -> Iterator[tuple[endpoints.Neighbour, str]]:
        """Yield the running tasks of other nodes on a network, each with its address there."""
        for task_id, (address, node_addr) in self._members.get(network_id, {}).items():
            if node_addr != self._data_address and self._table.is_backend(task_id):
                yield self._table.neighbours.rows[task_id], address

    def vip(self, network_id: str, address: IPv4Address) -> Vip | None:
        """Return the VIP at this address with its backends, or None if there is none."""
        return self._vips.get(network_id, {}).get(address)

    def vips(self, networks: Iterable[str]) -> tuple[Vip, ...]:
        """Return all VIPs on the given networks."""
        return tuple(vip for network_id in networks for vip in self._vips.get(network_id, {}).values())

    def _refresh_tasks(self, task_ids: Iterable[str]) -> None:
        """Refresh these tasks' network addresses from the endpoint table."""
        for task_id in task_ids:
            for network_id in self._joined.pop(task_id, ()):
                self._pending.neighbours.add(network_id)
                del self._members[network_id][task_id]
                if not self._members[network_id]:
                    del self._members[network_id]
            row = self._table.neighbours.rows.get(task_id)
            if row is not None:
                self._joined[task_id] = frozenset(entry.network_id for entry in row.addresses)
                self._pending.neighbours |= self._joined[task_id]
                for entry in row.addresses:
                    self._members[entry.network_id][task_id] = entry.address, row.node_addr

    def _affected_services(self, change: EndpointDiff) -> frozenset[str]:
        touched = change.changed | change.removed | change.moves.services
        # Rebuild the VIPs on changed networks too, since a VIP on a node-local network has only this node's tasks.
        if networks := change.moves.networks:
            touched |= {
                s for s, vip_addresses in self._vips_by_service.items() if not networks.isdisjoint(vip_addresses)
            }
        return touched

    def _rebuild_vips(self, service_ids: Iterable[str]) -> None:
        """Rebuild these services' VIPs from the endpoint table.

        All old VIPs are removed before any is added, because an address may have moved between services.
        """
        before: dict[tuple[str, IPv4Address], Vip] = {}
        for service_id in service_ids:
            for network_id, address in self._vips_by_service.pop(service_id, {}).items():
                before[network_id, address] = self._vips[network_id].pop(address)
                if not self._vips[network_id]:
                    del self._vips[network_id]
        after: dict[tuple[str, IPv4Address], Vip] = {}
        for service_id in service_ids:
            if vip_addresses := self._vip_addresses(service_id):
                self._vips_by_service[service_id] = vip_addresses
            for network_id, address in vip_addresses.items():
                vip = self._build_vip(address, service_id, network_id)
                self._vips.setdefault(network_id, {})[address] = after[network_id, address] = vip
        for entry in before.keys() | after.keys():
            had, has = before.get(entry), after.get(entry)
            if had != has:
                network_id, address = entry
                self._pending.vips[network_id].add(address)
                self._pending.urgent |= has is None or had is None or not _only_grew(had, has)

    def _vip_addresses(self, service_id: str) -> dict[str, IPv4Address]:
        service = self._table.services.get(service_id)
        rows = service.networks if service is not None else ()
        return {row.network_id: IPv4Address(row.vip) for row in rows if row.vip}

    def _build_vip(self, address: IPv4Address, service_id: str, network_id: str) -> Vip:
        """Return a VIP that forwards to the ready tasks, or to the starting ones while no task is ready.

        If some of the chosen tasks do not listen on a port, that port gets its own list of the tasks that do, if any.
        """
        backends = self._table.backends(service_id) or self._table.starting_last_resorts(service_id)
        reachable = self._addresses(backends, network_id)
        default = self._addresses(self._table.ready(service_id), network_id) or reachable
        closed = {at: frozenset(backend.closed_ports) for at, backend in reachable.items() if backend.closed_ports}
        ports = []
        for port in dict.fromkeys(port for backend in default.values() for port in backend.closed_ports):
            listening = [at for at in reachable if port not in closed.get(at, ())]
            if listening:
                chosen = [at for at in listening if at in default] or listening
                ports.append(VipPort(port, tuple(weighted_cycle((at, reachable[at].canary_weight) for at in chosen))))
        cycle = weighted_cycle((at, backend.canary_weight) for at, backend in default.items())
        service = self._table.services[service_id]
        waits = not backends if service.has_primary else service.is_updating
        loopback_service = service_id if self._table.loops_back(service_id) else ""
        return Vip(address, tuple(cycle), tuple(ports), service_id if waits else "", loopback_service)

    def _addresses(self, backends: Iterable[Backend], network_id: str) -> dict[IPv4Address, Backend]:
        """Return backends by their address on a network. On a node-local network, include only this node's."""
        rows = self._table.neighbours.rows
        network = self._table.neighbours.networks.get(network_id)
        local = network is not None and network.local
        found: dict[IPv4Address, Backend] = {}
        for backend in backends:
            row = rows.get(backend.task_id)
            if row is not None and not (local and row.node_addr != self._data_address):
                found.update((_address(p.address), backend) for p in row.addresses if p.network_id == network_id)
        return found


def _ipv6_addresses(nodes: Mapping[str, NodeAddress]) -> dict[str, tuple[str, ...]]:
    return {node_id: row.ipv6_addresses for node_id, row in nodes.items() if row.ipv6_addresses}


def _is_lost(before: NodeAddress, after: NodeAddress | None) -> bool:
    """Return whether a node's tasks may have vanished because it is or was down, was removed, or has rebooted."""
    return after is None or before.is_down or after.is_down or before.boot_id not in ("", after.boot_id)


@lru_cache(maxsize=8192)
def _address(text: str) -> IPv4Address:
    return IPv4Address(text)


def _only_grew(before: Vip, after: Vip) -> bool:
    is_weighted = len(before.members) < len(before.backends)
    return bool(before.backends) and before.members <= after.members and before.ports == after.ports and not is_weighted


@lru_cache(maxsize=8192)
def _neighbour(address: str, node: str) -> Neighbour:
    """Return a `Neighbour`. Cached, because every change to a network rebuilds its whole neighbour list."""
    return Neighbour(IPv4Address(address), IPv4Address(node))


def ipv4_addresses(texts: Iterable[str]) -> frozenset[IPv4Address]:
    """Parse the valid IPv4 addresses in `texts`, skipping the rest."""
    found = set()
    for text in texts:
        with suppress(AddressValueError):
            found.add(IPv4Address(text))
    return frozenset(found)
