"""The ports that the mesh's firewall rules treat specially, derived from the cluster's endpoints. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import NamedTuple

from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, PublishMode, ServiceEndpoint, TaskHostPorts, Transport
from swarmpy.worker.network.view import ipv4_addresses


class GuardedPorts(NamedTuple):
    """Port numbers by who may connect to them.

    Attributes:
        ingress: published on all addresses of every node. Containers may connect to them through the mesh.
        host_mode: published on all addresses of one node or on its data address, which identifies the node here.
            Containers may connect to them through the mesh.
        private: this node's task ports, which are served only to the mesh.
    """

    ingress: frozenset[tuple[Transport, int]] = frozenset()
    host_mode: frozenset[tuple[IPv4Address, Transport, int]] = frozenset()
    private: frozenset[tuple[Transport, int]] = frozenset()


def guarded_ports(services: Iterable[ServiceEndpoint], tasks: Iterable[TaskHostPorts], own: str) -> GuardedPorts:
    """Return the ports that the mesh's firewall rules open or restrict, on the node whose mesh address is `own`."""
    ingress = frozenset(
        (port.transport, port.published)
        for service in services
        for port in service.ports
        if port.published and port.mode is PublishMode.INGRESS and port.address in ("", WILDCARD_ADDRESS)
    )
    host_mode: set[tuple[IPv4Address, Transport, int]] = set()
    private: set[tuple[Transport, int]] = set()
    for task in tasks:
        for port in task.ports:
            if port.address in (WILDCARD_ADDRESS, task.node_addr):
                host_mode.update((node, port.transport, port.port) for node in ipv4_addresses([task.node_addr]))
            # A port that equals its target port is not made private: that task is on the host's network, and may be
            # meant for outside clients.
            elif task.node_addr == own and not port.address and port.port != port.target:
                private.add((port.transport, port.port))
    return GuardedPorts(ingress, frozenset(host_mode), frozenset(private))
