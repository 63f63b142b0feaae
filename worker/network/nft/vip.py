"""Value types for service VIPs (virtual IPs) in task namespaces."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address

from swarmpy.model.endpoints import TargetPort

WithdrawnBackends = frozenset[tuple[IPv4Address, IPv4Address]]
"""(VIP, backend) pairs for which the backend no longer gets new connections."""


@dataclass(frozen=True)
class VipPort:
    """A VIP port whose backends differ from the VIP's default ones. It has at least one."""

    port: TargetPort
    backends: tuple[IPv4Address, ...]


@dataclass(frozen=True)
class Vip:
    """A service's virtual IP on a network, and the tasks that get new connections. With none,
    connections are refused. During a weighted canary, `backends` is a cycle in which tasks repeat.

    `updating_service` is the service's ID while it is being updated, when connections wait instead (`vip_waits`).
    """

    address: IPv4Address
    backends: tuple[IPv4Address, ...]
    ports: tuple[VipPort, ...] = ()
    updating_service: str = ""

    @cached_property
    def members(self) -> frozenset[IPv4Address]:
        """The set of backends. Cached, because all tasks on a node share this object and addresses are slow to hash."""
        return frozenset(self.backends)
