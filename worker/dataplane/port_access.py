"""The endpoint rows that decide who may connect to a node's ports, and the load balancer's check of its clients."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress, ServicePort, TaskHostPorts
from swarmpy.model.networking.port_sources import allowed_networks

GUARDED_PORTS_FILE: Final = "guarded-ports"
"""The file in `run/` that lists the ports whose clients nftables checks. It exists while that table may."""


def port_name(port: ServicePort) -> str:
    """Return a port's entry in `GUARDED_PORTS_FILE`."""
    return f"{port.address}:{port.published}/{port.transport.name}"


class NodeRows:
    """The cluster's nodes and their tasks' host ports. The data plane saves them, so they are known after a reboot."""

    def __init__(self) -> None:
        self.nodes: dict[str, NodeAddress] = {}
        self._host_ports: dict[str, TaskHostPorts] = {}
        self._addresses: frozenset[IPv4Address | IPv6Address] | None = None

    def apply(self, update: EndpointsUpdate) -> None:
        if update.complete:
            self.nodes, self._host_ports = {}, {}
        for node_id in update.removed_nodes:
            self.nodes.pop(node_id, None)
        for task_id in update.removed_host_ports:
            self._host_ports.pop(task_id, None)
        self.nodes.update((row.node_id, row) for row in update.nodes)
        self._host_ports.update((row.task_id, row) for row in update.host_ports)
        if update.complete or update.nodes or update.removed_nodes:
            self._addresses = None

    def added_to(self, snapshot: EndpointsUpdate) -> EndpointsUpdate:
        return replace(snapshot, nodes=tuple(self.nodes.values()), host_ports=tuple(self._host_ports.values()))

    @property
    def addresses(self) -> frozenset[IPv4Address | IPv6Address]:
        """The addresses from which the nodes and their tasks connect."""
        if self._addresses is None:
            found = set()
            for row in self.nodes.values():
                former = row.mesh.former_address if row.mesh else ""
                for text in (row.address, former, *row.public_addresses, *row.ipv6_addresses):
                    with suppress(ValueError):
                        found.add(ip_address(text))
            self._addresses = frozenset(found)
        return self._addresses


def admits(rows: NodeRows, guarded_ports: Path, port: ServicePort, client: str) -> bool:
    """Return whether the load balancer may serve a client of a port that has an `allow` list.

    nftables normally drops the other clients, and also knows the sources that ufw allows. This check protects the port
    until those rules are installed, and on a node without root.
    """
    address = ip_address(client)
    if address.is_loopback or address in rows.addresses or any(address in net for net in allowed_networks(port.allow)):
        return True
    try:
        return port_name(port) in guarded_ports.read_text().split()
    except OSError:
        return False
