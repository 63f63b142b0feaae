"""The endpoint rows that decide who may connect to a node's ports, and the load balancer's check of its clients."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import (
    WILDCARD_ADDRESS,
    EndpointsUpdate,
    NodeAddress,
    PublishMode,
    ServicePort,
    TaskHostPorts,
)
from swarmpy.model.networking.port_sources import CLOSED_BY_DEFAULT, allowed_networks
from swarmpy.worker.machine.routes import route_device

GUARDED_PORTS_FILE: Final = "guarded-ports"
"""The file in `run/` with the `GuardRecord`. It exists while the port guard's table may."""


class GuardRecord(Model, frozen=True):
    """What the port guard knows beyond the endpoints, for the load balancer and for the next worker.

    Attributes:
        devices: the name prefixes of the devices whose clients pass every list.
        sources: the lists of the restricted ports for which `is_listed_by_guard` holds, by `port_name`.
        host_mode: each task's host-mode ports, which it keeps when its service's ports change.
    """

    devices: tuple[str, ...] = ()
    sources: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    host_mode: dict[str, tuple[ServicePort, ...]] = msgspec.field(default_factory=dict)


def read_guard_record(path: Path) -> GuardRecord:
    """Return the record, or an empty record if there is none that can be read."""
    try:
        status = path.stat()
        return _decode(path, (status.st_ino, status.st_mtime_ns, status.st_size))
    except (OSError, msgspec.DecodeError):
        return GuardRecord()


@lru_cache(maxsize=1)
def _decode(path: Path, _version: object) -> GuardRecord:
    return msgspec.json.decode(path.read_bytes(), type=GuardRecord)


def is_listed_by_guard(port: ServicePort) -> bool:
    """Return whether a port's list depends on the node: on its tasks, or on the sources that its ufw allows."""
    return port.mode is PublishMode.HOST or port.allow == CLOSED_BY_DEFAULT


def port_name(port: ServicePort) -> str:
    return f"{port.address or WILDCARD_ADDRESS}:{port.published}/{port.transport.name}"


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

    nftables normally drops the other clients first. The load balancer never relies on that, because the rules may have
    been flushed when the client connected.
    """
    address, allow = ip_address(client), port.allow
    if is_listed_by_guard(port):
        allow = read_guard_record(guarded_ports).sources.get(port_name(port), allow)
    if address.is_loopback or address in rows.addresses or any(address in net for net in allowed_networks(allow)):
        return True
    return f"{route_device(address)}\0".startswith(read_guard_record(guarded_ports).devices)
