"""A service's address in a task's namespace, as a value."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address

from swarmpy.model.endpoints import TargetPort

Withdrawn = frozenset[tuple[IPv4Address, IPv4Address]]
"""Pairs of a VIP and a backend to which no new connection goes by it."""


@dataclass(frozen=True)
class VipPort:
    """A port of a VIP that has other backends than the rest of its ports; it has at least one."""

    port: TargetPort
    backends: tuple[IPv4Address, ...]


@dataclass(frozen=True)
class Vip:
    """A service's address in a network, and the tasks that may get new connections; without any it refuses at once."""

    address: IPv4Address
    backends: tuple[IPv4Address, ...]
    ports: tuple[VipPort, ...] = ()

    @cached_property
    def members(self) -> frozenset[IPv4Address]:
        """The backends, each once. One object serves all tasks of a node, and addresses are slow to hash."""
        return frozenset(self.backends)
