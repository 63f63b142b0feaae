"""Value types for service VIPs (virtual IPs) in task namespaces."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import IPv4Address, IPv4Interface

from swarmpy.model.networking.endpoints import TargetPort

WithdrawnBackends = frozenset[tuple[IPv4Address, IPv4Address]]
"""(VIP, backend) pairs for which the backend no longer gets new connections."""


@dataclass(frozen=True)
class VipPort:
    """A port of a virtual IP (VIP) that has its own, non-empty list of backends instead of the VIP's default list."""

    port: TargetPort
    backends: tuple[IPv4Address, ...]


@dataclass(frozen=True)
class Vip:
    """A service's virtual IP on a network, and the tasks that get new connections.

    Without backends, connections are refused. During a weighted canary, tasks repeat in `backends` according to their
    weights. `updating_service` is the service's ID during an update, or while it lacks its primary. Connections then
    wait for a backend instead of being refused (see `vip_waits`). `loopback_service` is the service's ID while its own
    tasks reach themselves here.
    """

    address: IPv4Address
    backends: tuple[IPv4Address, ...]
    ports: tuple[VipPort, ...] = ()
    updating_service: str = ""
    loopback_service: str = ""

    def seen_by(self, service_id: str, interfaces: Iterable[IPv4Interface]) -> Vip:
        """Return the VIP for the table of a task of this service, which has these addresses on its networks."""
        if not service_id or service_id != self.loopback_service:
            return self
        own = tuple(interface.ip for interface in interfaces if self.address in interface.network)
        return replace(self, backends=own, ports=())

    @cached_property
    def members(self) -> frozenset[IPv4Address]:
        """The set of backends. Cached, because all tasks on a node share this object and addresses are slow to hash."""
        return frozenset(self.backends)
