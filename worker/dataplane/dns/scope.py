"""Name resolution for tasks. A task resolves only services and tasks that share a network with it. Pure.

These names resolve in addition to those in `view`, with or without the `.swarm` suffix:

<alias>                                    in place of <service>; a shared alias resolves to all its services
<host name>                                the tasks with that hostname, unless a service has that name
<service>.<network>                        the service on that network; likewise <host name>.<network>
<service>.<slot>.<task id>[.<network>]     one task, ready or not; the node ID replaces a missing slot
<address>.in-addr.arpa                     PTR to one of the last two forms, for addresses on the client's networks;
                                           <name>.<network> for a standalone container

A task's own names (<host name>, <slot>.<service> and <task id>.<service>) resolve to the ready tasks that have them, or
else to those that are not ready. Members of a cluster such as etcd become ready only after they have found each other.

Stacks that share a network may each have a service `db`, or a task `pg-1`. A task resolves such a name only within its
own stack, and gets no answer while that stack's `pg-1` is missing. Otherwise, a client that tries `pg-1,pg-2` could
write to another stack's database.

A task sees all tasks of its own service, also those that its node cannot reach. Such a query is peer discovery, and a
member of a database that found only its side of a partition might start a second cluster. While no task serves
a service without a VIP, its own tasks resolve its name to themselves first, and then to their peers.

On node-local networks a container resolves by its name and aliases, optionally followed by the network name.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import AddressValueError, IPv4Address, IPv4Network
from typing import Final

import msgspec

from swarmpy.model.networking.endpoints import Backend, HostPort, Neighbour, ServiceEndpoint, ServiceNetwork
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.worker.dataplane.dns.view import (
    CANARY,
    DnsMissReason,
    DnsView,
    HostDnsView,
    Labels,
    addresses_of,
    is_task_id,
    is_task_selector,
    select_backends,
)
from swarmpy.worker.dataplane.dns.wire import is_valid_name
from swarmpy.worker.dataplane.dns.zone import APEX, ResolvedName, Zone

Scope = frozenset[str]
_REVERSE: Final = ("in-addr", "arpa")


def make_view(zone: Zone, scope: Scope, stack: str = "", service_id: str = "", task_id: str = "") -> DnsView:
    """Return the DNS view for a task of this stack and service that is attached to the networks in `scope`."""
    return NetworkScopedDnsView(zone, scope, stack, service_id, task_id) if scope else NoNetworkDnsView(zone, stack)


class NoNetworkDnsView(HostDnsView):
    """The DNS names that a task on no network sees.

    The task sees the services in its own stack or, if it has no stack, the services that have none. Their names resolve
    to the addresses of nodes, with or without `.swarm`. SRV records have only host-mode ports, because the task cannot
    reach private ports. Other names are forwarded upstream.
    """

    def __init__(self, zone: Zone, stack: str) -> None:
        super().__init__(zone, local=False)
        self._stack = stack.lower()

    def service(self, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        return _public(super().service(name, tokens)) if self.zone.in_stack(name, self._stack) else None

    def select_tasks(self, selector: str, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        return _public(super().select_tasks(selector, name, tokens)) if self.zone.in_stack(name, self._stack) else None

    def find(self, labels: Labels) -> ResolvedName | DnsMissReason:
        return _lookup(self, labels) or (DnsMissReason.NO_SUCH_NAME if self.is_ours(labels) else DnsMissReason.OUTSIDE)


class NetworkScopedDnsView(DnsView):
    """The DNS names that a task of this stack and service sees when it is attached to the networks in `scope`."""

    def __init__(self, zone: Zone, scope: Scope, stack: str, service_id: str, task_id: str) -> None:
        super().__init__(zone)
        self._scope = scope
        self._stack = stack.lower()
        self._service_id = service_id
        self._task_id = task_id

    def candidates(self, part: str, endpoint: ServiceEndpoint) -> tuple[Backend, ...]:
        if part not in ("", "tasks"):
            return super().candidates(part, endpoint)
        table, service_id = self.zone.table, endpoint.service_id
        backends = table.members(service_id) if service_id == self._service_id else table.overlay_backends(service_id)
        backends += table.standbys(service_id) if part else ()
        return backends or table.starting_last_resorts(service_id)

    def find(self, labels: Labels) -> ResolvedName | DnsMissReason:
        if tuple(labels[-2:]) == _REVERSE:
            return self._reverse_lookup(labels[:-2])
        return _lookup(self, labels) or (DnsMissReason.NO_SUCH_NAME if self.is_ours(labels) else DnsMissReason.OUTSIDE)

    def tasks(self, labels: Labels) -> ResolvedName | None:
        if not labels:
            return None
        tokens = _cache_tokens(labels)
        full_name, rest = ".".join(labels), ".".join(labels[1:])
        found = self.service(full_name, tokens)
        # `canary.<stack>` names the stack's service `canary` if there is one, and not a service's canary tasks.
        if labels[0] != CANARY or not self.zone.in_stack(f"{rest}_{CANARY}", rest):
            found = found or self.select_tasks(labels[0], rest, tokens)
        if found is not None:
            return found
        if len(labels) in (2, 3) and self.zone.in_stack(f"{labels[-1]}_{labels[-2]}", labels[-1]):
            name = f"{labels[-1]}_{labels[-2]}"
            found = self.service(name, tokens) if len(labels) == 2 else self.select_tasks(labels[0], name, tokens)
        found = found or self._find_task(labels) or self._find_on_network(labels, tokens)
        return found or self._find_by_hostname(full_name) or self._find_local(full_name)

    def _find_by_hostname(self, name: str) -> ResolvedName | None:
        """Look up tasks by hostname.

        The result is not cached, because the cache is invalidated only by service name.
        """
        neighbours = self.zone.table.neighbours
        task_ids = neighbours.tasks_with_hostname(name)
        found: list[Backend] = []
        own: list[Backend] = []
        for service_id in sorted({neighbours.rows[task_id].service_id for task_id in task_ids}):
            if (endpoint := self.zone.service(service_id)) is not None and not self._is_shadowed(endpoint):
                network_ids = self._scope.intersection(
                    service_network.network_id for service_network in endpoint.networks
                )
                members = [member for member in self._members(endpoint, network_ids) if member.task_id in task_ids]
                found += members
                if self._is_in_own_stack(endpoint):
                    own += members
        return ResolvedName(addresses_of(self._most_ready(own or found))) if found else None

    def _is_shadowed(self, endpoint: ServiceEndpoint) -> bool:
        """Return whether `endpoint` is in another stack, and a service in the client's stack has the same hostnames."""
        index, hostname = self.zone.service_index, endpoint.first_hostname
        ids = (key for network_id in self._scope for key in index.with_first_hostname(network_id, hostname))
        has_own = any(other is not None and self._is_in_own_stack(other) for other in map(self.zone.service, ids))
        return has_own and not self._is_in_own_stack(endpoint)

    def _is_in_own_stack(self, endpoint: ServiceEndpoint) -> bool:
        return bool(self._stack) and endpoint.stack.lower() == self._stack

    def _find_local(self, name: str) -> ResolvedName | None:
        """Look up a container on node-local networks. Not cached, because the cache is invalidated only by service
        name.
        """
        addresses = self.zone.local.find(self._scope, name)
        return ResolvedName(addresses) if addresses else None

    def is_ours(self, labels: Labels) -> bool:
        if super().is_ours(labels):
            return True
        networks = self.zone.table.neighbours.networks.values()
        if len(labels) > 1 and any(network.name.lower() == labels[-1] for network in networks):
            return super().is_ours(labels[:-1])  # <service>.<network> for a network the client is not on
        return len(labels) > 1 and is_task_selector(labels[0]) and bool(self._services(".".join(labels[1:])))

    def service(self, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        found = [
            (service, network_ids, self._reachable_backends(service, network_ids))
            for service, network_ids in self._services(name)
        ]
        if not found:
            return None
        (first, _, peers), *_ = found
        addresses = tuple(
            dict.fromkeys(
                a for service, network_ids, ready in found for a in self._service_addresses(service, network_ids, ready)
            )
        )
        for service, network_ids, _ in found:
            if (
                service.dnsrr
                and service.service_id == self._service_id
                and self.zone.table.loops_back(self._service_id)
            ):
                members = sorted(self._members(service, network_ids), key=lambda task: task.task_id != self._task_id)
                # Without tokens the response is not cached, and so not rotated.
                addresses, tokens = tuple(dict.fromkeys((*addresses_of(members), *addresses))), ()
        return ResolvedName(addresses, tokens, service=first.name.lower(), peers=peers, backends=peers)

    def select_tasks(self, part: str, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        is_own_name = part not in ("tasks", CANARY)
        candidates = self._members if is_own_name else self._reachable_backends
        members = {
            service.name.lower(): candidates(service, network_ids, part)
            for service, network_ids in self._services(name)
        }
        chosen = {
            own: backends for own, ready in members.items() if (backends := select_backends(part, ready)) is not None
        }
        if not chosen:
            return None
        selected = [backend for backends in chosen.values() for backend in backends]
        if is_own_name:
            selected = self._most_ready(selected)
            chosen = {own: kept for own, found in chosen.items() if (kept := tuple(b for b in found if b in selected))}
        own = next(iter(chosen))
        return ResolvedName(addresses_of(selected), tokens, service=own, peers=members[own], backends=chosen[own])

    def _members(self, endpoint: ServiceEndpoint, network_ids: Scope, part: str = "") -> tuple[Backend, ...]:
        """Return the tasks of a service that can be looked up by their own hostname, slot or ID.

        Besides the service's backends, these include tasks that are not ready yet (see `Neighbour.is_named`).
        """
        backends = self.candidates(part, endpoint)
        listed = {backend.task_id for backend in backends}
        others = (
            Backend(task_id=row.task_id, service_id=row.service_id, slot=row.slot, node_id=row.node_id, address="")
            for row in self.zone.table.neighbours.of_service(endpoint.service_id)
            if row.is_named and row.task_id not in listed
        )
        return self._as_reached((*backends, *others), endpoint, network_ids)

    def _most_ready(self, members: list[Backend]) -> list[Backend]:
        """Return the ready tasks in `members`. If there are none, return the starting backends, or else all members."""
        backends = [member for member in members if self.zone.table.is_backend(member.task_id)]
        return [backend for backend in backends if not backend.starting] or backends or members

    def _services(self, name: str) -> list[tuple[ServiceEndpoint, Scope]]:
        """Return the services that `name` refers to, each with the client's networks on which it has that name.

        Only the best kind of match is returned: the service `<stack>_<name>` in the client's stack, or else the service
        called exactly `name`, or else all services that have `name` as an alias.
        """
        network_ids: defaultdict[str, set[str]] = defaultdict(set)
        for network_id in self._scope:
            for service_id in self.zone.service_index.named(network_id, name):
                network_ids[service_id].add(network_id)
        found = [
            (e, frozenset(network_ids[key])) for key in sorted(network_ids) if (e := self.zone.service(key)) is not None
        ]
        long_name = f"{self._stack}_{name}"
        own = [pair for pair in found if pair[0].name.lower() == long_name and self._is_in_own_stack(pair[0])]
        return own or [pair for pair in found if pair[0].name.lower() == name] or found

    def _reachable_backends(self, endpoint: ServiceEndpoint, network_ids: Scope, part: str = "") -> tuple[Backend, ...]:
        return self._as_reached(self.candidates(part, endpoint), endpoint, network_ids)

    def _as_reached(
        self, backends: Iterable[Backend], endpoint: ServiceEndpoint, network_ids: Scope
    ) -> tuple[Backend, ...]:
        """Return a service's backends as the client reaches them: by network address and target port."""
        ports = dict.fromkeys(HostPort(target=p.target, port=p.target, transport=p.transport) for p in endpoint.ports)
        rows = self.zone.table.neighbours.rows
        members = []
        for backend in backends:
            row = rows.get(backend.task_id)
            address = next(self._reachable_addresses(row, network_ids), "") if row else ""
            if address:
                members.append(msgspec.structs.replace(backend, address=address, ports=tuple(ports)))
        return tuple(members)

    def _reachable_addresses(self, row: Neighbour, network_ids: Scope) -> Iterator[str]:
        """Yield a task's addresses on the networks `network_ids` that the client can reach."""
        networks = self.zone.table.neighbours.networks
        for address in row.addresses:
            if address.network_id not in network_ids:
                continue
            network = networks.get(address.network_id)
            here = not self.zone.node_id or row.node_id == self.zone.node_id
            if here or network is None or not network.local:
                yield address.address

    def _service_addresses(
        self, endpoint: ServiceEndpoint, network_ids: Scope, ready: tuple[Backend, ...]
    ) -> Iterable[str]:
        """Return the service's VIP on one of these networks, or the addresses of its ready tasks if it has no VIP.

        A service that is moving between networks has a VIP on both. The network with more ready tasks is used.
        """
        with_vip = [
            service_network
            for service_network in endpoint.networks
            if service_network.network_id in network_ids and service_network.vip
        ]
        if not with_vip:
            # As behind a VIP, starting tasks get clients only while none is ready. Their peers must still find them.
            is_peer = endpoint.service_id == self._service_id
            return addresses_of(ready if is_peer else self._most_ready(list(ready)))
        rows = self.zone.table.neighbours.rows
        ready_counts = Counter(address.network_id for b in ready for address in rows[b.task_id].addresses)
        return (max(with_vip, key=lambda service_network: ready_counts[service_network.network_id]).vip,)

    def _find_task(self, labels: Labels) -> ResolvedName | None:
        """Look up a task by its PTR name, `<service>.<slot>.<task id>[.<network>]`."""
        match list(labels):
            case [name, slot, task_id, *network] if len(network) < 2 and is_task_id(task_id):
                row = self.zone.table.neighbours.rows.get(task_id)
                endpoint = self.zone.service(row.service_id) if row else None
                if row is None or endpoint is None or (name, slot) != (endpoint.name.lower(), _slot_label(row)):
                    return None
                network_ids = self._scope.intersection(self._networks_named(network[0]) if network else self._scope)
                network_ids = network_ids.intersection(
                    service_network.network_id for service_network in endpoint.networks
                )
                addresses = [p.address for p in row.addresses if p.network_id in network_ids]
                return ResolvedName(tuple(addresses)) if addresses else None
        return None

    def _find_on_network(self, labels: Labels, tokens: tuple[str, ...]) -> ResolvedName | None:
        """Look up `<service, alias or host name>.<network>`."""
        networks = self._networks_named(labels[-1])
        if not networks or len(labels) < 2:
            return None
        view = NetworkScopedDnsView(self.zone, frozenset(networks), self._stack, self._service_id, self._task_id)
        name = ".".join(labels[:-1])
        return view.service(name, tokens) or view._find_by_hostname(name)

    def _networks_named(self, name: str) -> list[str]:
        networks = self.zone.table.neighbours.networks
        return [n for n in self._scope if n in networks and networks[n].name.lower() == name]

    def _reverse_lookup(self, labels: Labels) -> ResolvedName | DnsMissReason:
        """Do a reverse (PTR) lookup of a task address or VIP on one of the client's networks."""
        try:
            address = IPv4Address(".".join(reversed(labels)))
        except AddressValueError:
            return DnsMissReason.OUTSIDE
        local = self.zone.local.owner(self._scope, address)
        if local is not None:
            return ResolvedName(pointer=local) if local else DnsMissReason.NO_SUCH_NAME
        neighbours = self.zone.table.neighbours
        known = [neighbours.networks[n] for n in sorted(self._scope) if n in neighbours.networks]
        for network in known:
            row = neighbours.owner(network.id, str(address))
            service_id = row.service_id if row else self.zone.service_index.vip_owner(network.id, str(address))
            endpoint = self.zone.service(service_id)
            if endpoint is None or not _is_on(endpoint.networks, network.id):
                continue
            own = _ptr_labels(endpoint, row, network.id)
            full_name = (*own, *network.name.split("."))
            return ResolvedName(pointer=full_name if is_valid_name(full_name) else own)
        within = any(network.subnet and address in IPv4Network(network.subnet) for network in known)
        return DnsMissReason.NO_SUCH_NAME if within else DnsMissReason.OUTSIDE


def _lookup(view: DnsView, labels: Labels) -> ResolvedName | DnsMissReason | None:
    """Look up a name with or without `.swarm`. Return None if it is unknown and outside the `swarm.` zone."""
    if tuple(labels[-1:]) == (APEX,):
        return view.find_in_zone(labels[:-1]) or DnsMissReason.NO_SUCH_NAME
    return view.find_unqualified(labels)


def _public(name: ResolvedName | None) -> ResolvedName | None:
    """Return a resolved name without its tasks' private ports."""
    if name is None:
        return None
    backends = (msgspec.structs.replace(b, ports=tuple(p for p in b.ports if p.address)) for b in name.backends)
    return replace(name, backends=tuple(backends))


def _is_on(service_networks: Iterable[ServiceNetwork], network_id: str) -> bool:
    return any(service_network.network_id == network_id for service_network in service_networks)


def _slot_label(row: Neighbour) -> str:
    """Return the slot label of a task's DNS name: its slot number, or its node ID if it has no slot."""
    return str(SlotId(row.slot, row.node_id)).lower()


def _ptr_labels(endpoint: ServiceEndpoint, row: Neighbour | None, network_id: str) -> tuple[str, ...]:
    """Return the name, as DNS labels, that a reverse lookup gives for a service, task or standalone container.

    A forward lookup of that name returns the original address.
    """
    if row is None:
        return (endpoint.name,)
    if row.task_id != endpoint.service_id:
        return (endpoint.name, _slot_label(row), row.task_id)
    # A standalone container is its own service, named by its ID. Users know it by its first alias.
    aliases = (
        alias
        for service_network in endpoint.networks
        if service_network.network_id == network_id
        for alias in service_network.aliases
    )
    names = (tuple(alias.split(".")) for alias in aliases)
    return next(filter(is_valid_name, names), (endpoint.name,))


def _cache_tokens(labels: Labels) -> tuple[str, ...]:
    """Return the cache invalidation tokens for `labels`: every service name that the lookup may depend on."""
    tokens = []
    for base in (labels, labels[:-1]):
        tokens += [".".join(base), ".".join(base[1:])]
    if len(labels) > 1:
        tokens.append(f"{labels[-1]}_{labels[-2]}")
    return tuple(dict.fromkeys(filter(None, tokens)))
