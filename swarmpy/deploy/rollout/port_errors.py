"""Warnings about published ports that a node cannot serve, shown in task lists and while waiting for a service."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping
from typing import Final

from swarmpy.model.cluster.node import Node, UnservedPort
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.workload.service import Service

VIP_RANGE: Final = "127.64.0.0/10"
"""Range of node-local service VIPs. Ports on these addresses are not published ports."""


def port_errors_by_node(service: Service, nodes: Iterable[Node]) -> Mapping[str, str]:
    """Return an error message, keyed by node ID, for each ready node that cannot serve one of the service's ports."""
    published = {(p.published, p.transport) for p in service.endpoint.ports if p.mode is PublishMode.INGRESS}
    bound_addresses = {port.address for port in service.endpoint.ports}
    found: dict[str, str] = {}
    for node in nodes:
        reasons = [
            port.reason
            for port in node.unserved_ports
            if (port.port, port.transport) in published and not _is_virtual(port, {node.data_addr, *bound_addresses})
        ]
        if reasons and node.is_ready:
            found[node.id] = f"on node {node.name}, {'; '.join(reasons)}"
    return found


def _is_virtual(port: UnservedPort, real: Iterable[str]) -> bool:
    if not port.address or port.address in real:
        return False
    return ipaddress.ip_address(port.address) in ipaddress.ip_network(VIP_RANGE)
