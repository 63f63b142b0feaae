"""The DNS zone: service, stack and per-network names, derived from the endpoint table. Pure.

How a name resolves depends on the client (see `view` and `scope`).
"""

from __future__ import annotations

import enum
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.model.networking.endpoints import Backend, ServiceEndpoint, Transport
from swarmpy.worker.dataplane.dns.local_names import LocalNetworkNameIndex
from swarmpy.worker.dataplane.dns.wire import MAX_LABEL
from swarmpy.worker.dataplane.endpoints import EndpointDiff, EndpointTable

APEX: Final = "swarm"


class ServiceNameTarget(enum.Enum):
    """What a service name resolves to for local clients.

    That is the service's VIP, the VIP after its ports have been opened (UNOPENED), or the addresses of nodes.
    """

    VIP = enum.auto()
    UNOPENED = enum.auto()
    NODES = enum.auto()


@dataclass(frozen=True, slots=True)
class SrvTarget:
    """The data of one SRV record: the task's name (labels without the apex), port and address."""

    target: tuple[str, ...]
    port: int
    address: str


@dataclass(frozen=True, slots=True)
class ResolvedName:
    """A resolved name: its addresses, and the tasks that its SRV records point to.

    Attributes:
        tokens: the lower-cased names whose change invalidates this result. If empty, it must not be cached.
        peers: all ready backends of the service.
        backends: the backends that this name selects.
        pointer: the PTR target of a reverse lookup.
        unopened: the ID of a service whose VIP is queried for the first time. Its ports are opened before responding.
    """

    addresses: tuple[str, ...] = ()
    tokens: tuple[str, ...] = ()
    apex: bool = False
    service: str = ""
    peers: tuple[Backend, ...] = ()
    backends: tuple[Backend, ...] = ()
    target: int | None = None
    transport: Transport = Transport.TCP
    pointer: tuple[str, ...] = ()
    unopened: str = ""

    def srv_targets(self) -> tuple[SrvTarget, ...]:
        """Return one entry per port of each task, in slot order."""
        if len(self.service) > MAX_LABEL:
            return ()  # the name is too long for a DNS label; the client used the short name within a stack
        slot_counts = Counter(b.slot for b in self.peers)
        # Use the slot as the label only if it is unique. A slot has two tasks during a start-first update or next to
        # a canary, and all tasks of a global service have slot 0.
        labels = (
            (b, str(b.slot) if b.slot and slot_counts[b.slot] == 1 and not b.canary else b.task_id)
            for b in self.backends
        )
        return tuple(
            SrvTarget((label.lower(), self.service), port.port, backend.address)
            for backend, label in labels
            for port in backend.ports
            if port.transport is self.transport and self.target in (None, port.target)
        )


class NetworkServiceIndex:
    """Finds the IDs of a network's services by lower-cased name or alias, by VIP, or by the hostname of slot 1."""

    def __init__(self) -> None:
        self._named: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        self._vips: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        self._hostnames: defaultdict[tuple[str, str], set[str]] = defaultdict(set)

    def add(self, endpoint: ServiceEndpoint) -> None:
        for network in endpoint.networks:
            for name in (endpoint.name, *network.aliases):
                self._named[network.network_id, name.lower()].add(endpoint.service_id)
            if network.vip:
                self._vips[network.network_id, network.vip].add(endpoint.service_id)
            if endpoint.first_hostname:
                self._hostnames[network.network_id, endpoint.first_hostname].add(endpoint.service_id)

    def remove(self, endpoint: ServiceEndpoint) -> None:
        for network in endpoint.networks:
            for name in (endpoint.name, *network.aliases):
                _discard(self._named, (network.network_id, name.lower()), endpoint.service_id)
            _discard(self._vips, (network.network_id, network.vip), endpoint.service_id)
            _discard(self._hostnames, (network.network_id, endpoint.first_hostname), endpoint.service_id)

    def named(self, network_id: str, name: str) -> Sequence[str]:
        """Return the sorted IDs of the services with this name or alias on a network."""
        return sorted(self._named.get((network_id, name), ()))

    def with_first_hostname(self, network_id: str, hostname: str) -> Sequence[str]:
        """Return the sorted IDs of the services on a network whose slot 1 has this hostname."""
        return sorted(self._hostnames.get((network_id, hostname), ()))

    def vip_owner(self, network_id: str, address: str) -> str:
        """Return the ID of the service that owns a VIP (the lowest if several do), or "" if none does."""
        return min(self._vips.get((network_id, address), ()), default="")


def _discard(groups: defaultdict[tuple[str, str], set[str]], key: tuple[str, str], service_id: str) -> None:
    group = groups.get(key)
    if group is not None:
        group.discard(service_id)
        if not group:
            del groups[key]


class Zone:
    """An index of the services in `table` by name. Call `apply` after every change to the table.

    Attributes:
        vip_prefix: the /16 prefix of VIPs, such as "127.93"; empty if there is none yet.
        server_address: this DNS server's address.
        node_id: this node's ID; empty until known.
        name_target: returns what a service's name resolves to for local clients.
        local: names on node-local networks. They come from this node's tasks, not from the table.
    """

    def __init__(
        self,
        table: EndpointTable,
        *,
        server_address: str,
        name_target: Callable[[str], ServiceNameTarget] = lambda _: ServiceNameTarget.VIP,
    ) -> None:
        self.table = table
        self.server_address = server_address
        self.service_index = NetworkServiceIndex()
        self.local = LocalNetworkNameIndex()
        self.vip_prefix = ""
        self.name_target = name_target
        self.node_id = ""
        self._ids: dict[str, str] = {}
        self._known: dict[str, ServiceEndpoint] = {}
        self._stacks: Counter[str] = Counter()

    def apply(self, change: EndpointDiff) -> frozenset[str]:
        """Apply a change of the endpoint table, and return the names whose cached DNS responses must be invalidated."""
        tokens = set()
        for service_id in change.moves.services & self._known.keys():
            tokens |= _cache_tokens(self._known[service_id])
        for service_id in (*change.removed, *change.changed):
            old = self._known.pop(service_id, None)
            if old is None:
                continue
            tokens |= _cache_tokens(old)
            self.service_index.remove(old)
            self._stacks[old.stack.lower()] -= 1
            name = old.name.lower()
            if self._ids.get(name) == service_id:
                del self._ids[name]
        for service_id in sorted(change.changed):
            new = self._known[service_id] = self.table.services[service_id]
            tokens |= _cache_tokens(new)
            self.service_index.add(new)
            self._stacks[new.stack.lower()] += 1
            self._ids[new.name.lower()] = service_id
        self._stacks = +self._stacks
        return frozenset(tokens)

    def endpoint(self, name: str) -> ServiceEndpoint | None:
        """Return the service with this lower-cased name, if any."""
        return self._known.get(self._ids.get(name, ""))

    def service(self, service_id: str) -> ServiceEndpoint | None:
        return self._known.get(service_id)

    def is_stack(self, name: str) -> bool:
        """Return whether a stack with this lower-cased name has any services."""
        return bool(self._stacks[name])

    def is_network(self, name: str) -> bool:
        """Return whether a network has this lower-cased name."""
        return any(network.name.lower() == name for network in self.table.neighbours.networks.values())

    def in_stack(self, name: str, stack: str) -> bool:
        """Return whether service `name` exists and belongs to `stack`. Both are lower-cased."""
        endpoint = self.endpoint(name)
        return endpoint is not None and endpoint.stack.lower() == stack


def _cache_tokens(endpoint: ServiceEndpoint) -> set[str]:
    aliases = (alias.lower() for network in endpoint.networks for alias in network.aliases)
    return {endpoint.name.lower(), *aliases}


def render_vip(prefix: str, index: int) -> str:
    """Return the loopback address of VIP `index` (1 to 65534) in a node's /16, such as "127.93"."""
    return f"{prefix}.{index >> 8}.{index & 255}"
