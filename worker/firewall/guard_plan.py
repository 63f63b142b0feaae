"""Decides which sources may connect to a node's ports, whatever the host's own firewall allows. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_network
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import (
    WILDCARD_ADDRESS,
    HostPort,
    PublishMode,
    ServiceEndpoint,
    ServicePort,
    Transport,
)
from swarmpy.model.networking.port_sources import CLOSED_BY_DEFAULT, IpNetwork, allowed_networks, is_restricted
from swarmpy.worker.firewall.plan import KEPT_COMMENT, OWN_COMMENT
from swarmpy.worker.machine.ufw import UfwRule

PortNumber = tuple[Transport, int]


class LocalTask(NamedTuple):
    """A task of this node. `is_plain_process` means that it listens on the host's own addresses.

    `declared` has the ports of its assignment, with the lists that they had when the assignment was sent.
    """

    id: str
    service_id: str
    ports: tuple[HostPort, ...]
    is_plain_process: bool = False
    declared: tuple[ServicePort, ...] = ()


class PortGroup(NamedTuple):
    """Ports with the same rule. An empty `address` means all of the host's addresses."""

    address: str
    sources: tuple[IpNetwork, ...]
    ports: frozenset[PortNumber]


class GuardPlan(NamedTuple):
    """The contents of the guard's table. The nodes, and this node's tasks, pass all of its rules.

    Attributes:
        restricted: the ports that accept only their `sources`.
        masked: the ports whose public clients are marked, so that tasks see them as `PUBLIC_CLIENT_ADDRESS`.
        private: the ports of plain processes.
        masks_private: whether those processes see the marked clients that nodes relay as `PUBLIC_CLIENT_ADDRESS`.
    """

    nodes: frozenset[IPv4Address | IPv6Address] = frozenset()
    restricted: tuple[PortGroup, ...] = ()
    masked: tuple[PortGroup, ...] = ()
    private: frozenset[PortNumber] = frozenset()
    masks_private: bool = False


def ingress_ports(
    services: Iterable[ServiceEndpoint], shared: Collection[tuple[str, int, Transport]]
) -> Iterator[ServicePort]:
    """Yield the restricted ingress ports.

    Args:
        shared: the ports that another program holds on some or all addresses. A rule would close that program too, so
            only the load balancer checks the clients of these ports.
    """
    for service in services:
        for port in service.ports:
            is_shared = (port.address or WILDCARD_ADDRESS, port.published, port.transport) in shared
            if is_restricted(port.allow) and port.mode is PublishMode.INGRESS and not is_shared:
                yield port


def host_mode_ports(
    services: Mapping[str, ServiceEndpoint], task: LocalTask, earlier: Iterable[ServicePort] = ()
) -> tuple[ServicePort, ...]:
    """Return the latest known entry for each host-mode port of a task, with the number that it has on this node.

    A task may start before its endpoints arrive, and keeps a port after an update has removed it from the service.

    Args:
        earlier: the previous result for this task.
    """
    current = services[task.service_id].ports if task.service_id in services else ()
    newest_first = [
        {(port.target, port.transport, port.published): port for port in ports if port.mode is PublishMode.HOST}
        for ports in (current, earlier, task.declared)
    ]
    found: list[ServicePort] = []
    # Without an address, a port is for other nodes, unless its task is on the host's network.
    for own in (own for own in task.ports if own.address or own.port == own.target):
        entries = (ports.get((own.target, own.transport, number)) for ports in newest_first for number in (own.port, 0))
        matching = [port for port in entries if port and (not own.address or port.address in ("", own.address))]
        found += [replace(port, published=own.port) for port in matching[:1]]
    return tuple(found)


def process_ports(services: Mapping[str, ServiceEndpoint], tasks: Iterable[LocalTask]) -> Iterator[PortNumber]:
    """Yield the ports at which only nodes connect to plain processes.

    A process may ignore `$PORT` and listen on its target port. If that number is published, it is meant for clients.
    """
    for task in (task for task in tasks if task.is_plain_process):
        ports = services[task.service_id].ports if task.service_id in services else ()
        published = {(port.transport, port.published) for port in ports}
        yield from {(port.transport, port.port) for port in task.ports if not port.address} - published


def masked_ports(services: Iterable[ServiceEndpoint]) -> Iterator[ServicePort]:
    for service in (service for service in services if service.masks_clients):
        yield from (
            port
            for port in service.ports
            if port.published and port.mode is PublishMode.INGRESS and not port.proxy_protocol
        )


def port_sources(port: ServicePort, ufw: Sequence[UfwRule], *, passes_ufw: bool) -> tuple[IpNetwork, ...]:
    """Return the sources of a port. A database port that is closed by default also admits those that ufw allows.

    Args:
        ufw: the rules of an active ufw that denies by default.
        passes_ufw: ufw filters ingress ports. Otherwise a rule that names an interface would open the port to all.
    """
    sources = [*allowed_networks(port.allow)]
    for rule in ufw if port.allow == CLOSED_BY_DEFAULT else ():
        is_users = rule.comment != OWN_COMMENT and not rule.comment.startswith(KEPT_COMMENT)
        is_enforced = not (rule.is_narrowed or rule.destination) or (passes_ufw and port.mode is PublishMode.INGRESS)
        if is_users and not rule.denies and rule.may_match("tcp", port.published) and (rule.source or is_enforced):
            sources.append(ip_network(rule.source or ("::/0" if rule.is_ipv6 else "0.0.0.0/0"), strict=False))
    return tuple(sources)


def group_ports(ports: Iterable[tuple[ServicePort, tuple[IpNetwork, ...]]]) -> tuple[PortGroup, ...]:
    """Group ports by their address and sources, so that a published range takes no more rules than one port."""
    groups: defaultdict[tuple[str, tuple[IpNetwork, ...]], set[PortNumber]] = defaultdict(set)
    for port, sources in ports:
        groups["" if port.address == WILDCARD_ADDRESS else port.address, sources].add((port.transport, port.published))
    return tuple(PortGroup(*key, frozenset(numbers)) for key, numbers in groups.items())
