"""Value types for the neighbours and VIPs that tasks see on their networks, and for changes to them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import NamedTuple

from swarmpy.model.endpoints import Transport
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

    `nodes` are the data addresses of the cluster's nodes, which may reach the task's private ports. The task
    may reach none of the cluster's `private_ports`.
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
