"""Value types for the neighbours and VIPs that tasks see on their networks, and for changes to them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import NamedTuple

from swarmpy.model.networking.endpoints import Transport
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.nft.vip import Vip


class PrivatePort(NamedTuple):
    """A node's port through which load balancers reach a task, at the node's data address or an IPv6 address."""

    address: str
    transport: Transport
    port: int


@dataclass(frozen=True, slots=True)
class NetworkSnapshot:
    """A snapshot of a task's networks: each network's neighbours, and all VIPs.

    A private port is a task's port on its node that only the cluster's nodes may connect to. `nodes` holds those nodes'
    data addresses. `private_ports` holds all private ports in the cluster, which this task must not reach.
    """

    neighbours: Mapping[str, tuple[Neighbour, ...]]
    vips: tuple[Vip, ...]
    nodes: frozenset[IPv4Address] = frozenset()
    private_ports: frozenset[PrivatePort] = frozenset()


@dataclass(frozen=True, slots=True)
class VipUpdate:
    """A VIP update for one task: set `vips` and delete `remove`. With `whole`, delete all other VIPs too."""

    task_id: str
    vips: tuple[Vip, ...] = ()
    remove: tuple[IPv4Address, ...] = ()
    whole: bool = False
