"""The grammar of DNS names, and their resolution for clients that are not on a cluster network. Pure.

<service>             the VIP for local clients, otherwise its nodes' addresses; with dnsrr, the tasks' addresses
tasks.<service>       the addresses of all tasks that are backends
canary.<service>      the addresses of the canaries, while there are any
<slot>.<service>      the backend in that slot; <task id>.<service> also selects one task
_<port>._tcp.<name>   SRV records for that port (by name or target number) of the name's tasks
<short>.<stack>       the stack's service `<stack>_<short>`; can replace <service> anywhere above

A name that stands for several tasks omits those that this node avoids as unreachable. A task's own name does not.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from swarmpy.model.networking.endpoints import Backend, ServiceEndpoint, Transport
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.worker.dataplane.dns.zone import APEX, ResolvedName, ServiceNameTarget, Zone, render_vip

_TRANSPORTS: Final = {"_tcp": Transport.TCP, "_udp": Transport.UDP}
_TASK_ID_LENGTH: Final = 25
CANARY: Final = "canary"

Labels = Sequence[str]


class DnsMissReason(enum.Enum):
    """The reason a lookup found nothing: the name does not exist, is refused, or is external and may be forwarded."""

    NO_SUCH_NAME = enum.auto()
    NOT_OURS = enum.auto()
    OUTSIDE = enum.auto()


class DnsView(ABC):
    """The names in `zone` as seen by one kind of client."""

    def __init__(self, zone: Zone) -> None:
        self.zone = zone

    @abstractmethod
    def find(self, labels: Labels) -> ResolvedName | DnsMissReason:
        """Resolve a name, or return why it has no records. `labels` are lower-cased and exclude the root."""

    @abstractmethod
    def service(self, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        """Resolve a service name. Return None if no such service is visible to the client."""

    @abstractmethod
    def select_tasks(self, part: str, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        """Resolve `<part>.<service>`, where `part` is `tasks`, `canary`, a slot or a task ID."""

    def candidates(self, part: str, endpoint: ServiceEndpoint) -> tuple[Backend, ...]:
        """Return the service's backends that a query for `<part>.<service>` can match.

        `part` is `tasks`, `canary`, a slot number or a task ID. It is empty for the plain service name.
        """
        table, service_id = self.zone.table, endpoint.service_id
        if part == CANARY:
            return table.canaries(service_id)
        if part in ("", "tasks"):
            return table.backends(service_id) + (table.standbys(service_id) if part else ())
        backends = table.members(service_id) + table.standbys(service_id)
        # A standby canary gets none of the service's traffic, so it is not in `backends`. Its task ID must still
        # resolve, because the SRV records of `canary.<service>` point to it.
        if is_task_id(part):
            return backends + tuple(b for b in (*table.canaries(service_id), *table.avoided(service_id)) if b.standby)
        return backends

    def find_in_zone(self, labels: Labels) -> ResolvedName | None:
        """Resolve a name in the `swarm.` zone, given without that suffix."""
        if not labels:
            return ResolvedName(addresses=(self.zone.server_address,), apex=True)
        found = self.find_unqualified(labels)
        if found is None and len(labels) == 1 and self.zone.is_stack(labels[0]):
            return ResolvedName()  # a stack name exists because it has subdomains
        return found

    def find_unqualified(self, labels: Labels) -> ResolvedName | None:
        """Resolve a service, task or SRV name that has no zone suffix."""
        if not labels:
            return None
        if labels[0] in _TRANSPORTS:
            # An empty non-terminal (RFC 8020): it exists because SRV names are below it, but has no records.
            return None if self.tasks(labels[1:]) is None else ResolvedName()
        if labels[0].startswith("_") and len(labels) > 2 and labels[1] in _TRANSPORTS:
            return self._find_srv(labels[0][1:], _TRANSPORTS[labels[1]], labels[2:])
        return self.tasks(labels)

    def _find_srv(self, port: str, transport: Transport, labels: Labels) -> ResolvedName | None:
        name = self.tasks(labels)
        endpoint = self.zone.endpoint(name.service) if name else None
        if name is None or endpoint is None:
            return None
        for candidate in endpoint.ports:
            if candidate.transport is transport and port in (candidate.name.lower(), str(candidate.target)):
                return replace(name, addresses=(), unopened="", target=candidate.target, transport=transport)
        return None

    def tasks(self, labels: Labels) -> ResolvedName | None:
        """Resolve a name that refers to a service or to some of its tasks."""
        match list(labels):
            case [name]:
                return self.service(name, (name,))
            case [selector, name]:
                short = f"{name}_{selector}"
                tokens = (name, short)
                is_in_stack = self.zone.in_stack(short, name)
                found = None if is_in_stack and selector == CANARY else self.select_tasks(selector, name, tokens)
                return found or (self.service(short, tokens) if is_in_stack else None)
            case [selector, short, stack]:
                name = f"{stack}_{short}"
                return self.select_tasks(selector, name, (name,)) if self.zone.in_stack(name, stack) else None
        return None

    def is_ours(self, labels: Labels) -> bool:
        """Return whether a name refers to a cluster service or task, visible or not. Such names are never forwarded."""
        if labels[:1] and labels[0] in _TRANSPORTS:
            return self.is_ours(labels[1:])
        match list(labels):
            case [port, transport, *rest] if port.startswith("_") and transport in _TRANSPORTS:
                return self.is_ours(rest)
            case [name]:
                return self.zone.endpoint(name) is not None
            case [selector, name]:
                named = self.zone.endpoint(name) is not None
                if (named and is_task_selector(selector)) or self.zone.in_stack(f"{name}_{selector}", name):
                    return True
                return self.zone.endpoint(selector) is not None and self.zone.is_network(name)
            case [selector, short, stack] if is_task_selector(selector):
                return self.zone.in_stack(f"{stack}_{short}", stack)
            case [name, _, task_id, *_] if is_task_id(task_id):
                return self.zone.endpoint(name) is not None
        return False


class HostDnsView(DnsView):
    """The DNS names that clients outside cluster networks see.

    Service names resolve to loopback VIPs for local clients, and to node addresses for other clients.
    """

    def __init__(self, zone: Zone, *, local: bool) -> None:
        super().__init__(zone)
        self._local = local

    def find(self, labels: Labels) -> ResolvedName | DnsMissReason:
        if labels[-1:] != (APEX,):
            return DnsMissReason.NOT_OURS
        return self.find_in_zone(labels[:-1]) or DnsMissReason.NO_SUCH_NAME

    def service(self, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        endpoint = self.zone.endpoint(name)
        if endpoint is None:
            return None
        backends = self.zone.table.backends(endpoint.service_id)
        has_vip = self._local and not endpoint.dnsrr and endpoint.vip_index and self.zone.vip_prefix
        target = self.zone.name_target(endpoint.service_id) if has_vip else ServiceNameTarget.NODES
        vip = () if target is ServiceNameTarget.NODES else (render_vip(self.zone.vip_prefix, endpoint.vip_index),)
        unopened = endpoint.service_id if target is ServiceNameTarget.UNOPENED else ""
        return ResolvedName(
            vip or addresses_of(backends), tokens, service=name, peers=backends, backends=backends, unopened=unopened
        )

    def select_tasks(self, selector: str, name: str, tokens: tuple[str, ...]) -> ResolvedName | None:
        endpoint = self.zone.endpoint(name)
        if endpoint is None:
            return None
        backends = self.candidates(selector, endpoint)
        chosen = select_backends(selector, backends)
        if chosen is None:
            return None
        return ResolvedName(addresses_of(chosen), tokens, service=name, peers=backends, backends=chosen)


class RefusingDnsView(DnsView):
    """The view of a client that may resolve nothing."""

    def find(self, labels: Labels) -> DnsMissReason:
        return DnsMissReason.NOT_OURS

    def service(self, name: str, tokens: tuple[str, ...]) -> None:
        return None

    def select_tasks(self, part: str, name: str, tokens: tuple[str, ...]) -> None:
        return None


def select_backends(selector: str, backends: tuple[Backend, ...]) -> tuple[Backend, ...] | None:
    """Return the backends selected by `tasks`, `canary`, a slot (a global service's node ID) or a task ID, or None."""
    if selector == "tasks":
        return backends
    if selector == CANARY:
        return backends or None
    return tuple(b for b in backends if selector in (str(SlotId(b.slot, b.node_id)).lower(), b.task_id.lower())) or None


def addresses_of(backends: Iterable[Backend]) -> tuple[str, ...]:
    """Return the backends' unique addresses, in order."""
    return tuple(dict.fromkeys(b.address for b in backends))


def is_task_selector(label: str) -> bool:
    """Return whether a label has the form of a task selector: `tasks`, `canary`, a slot number or a task ID."""
    return label in ("tasks", CANARY) or label.isdecimal() or is_task_id(label)


def is_task_id(label: str) -> bool:
    """Return whether a label has the form of a task ID."""
    return len(label) == _TASK_ID_LENGTH and label.isascii() and label.isalnum()
