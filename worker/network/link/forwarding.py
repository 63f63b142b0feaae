"""The VXLAN, bridge and ARP entries that locate an overlay network's remote addresses. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Final

from swarmpy.model.networking.network import derive_mac_address

_LOOPBACK_PORTS: Final = range(10000, 20000)
"""VXLAN ports for nodes on loopback addresses: below the task ports (20000 and up) and the ephemeral range."""


@dataclass(frozen=True, slots=True)
class Neighbour:
    """An overlay network address, and the data address of the node that hosts it."""

    address: IPv4Address
    node_address: IPv4Address


@dataclass(frozen=True, slots=True)
class RemoteEndpoint:
    """The VXLAN destination for a MAC address. Port 0 means the tunnel's default port."""

    node: IPv4Address
    port: int = 0


@dataclass(frozen=True, slots=True)
class ForwardingEntries:
    """A network's static entries for addresses on other nodes.

    Args:
        tunnel: the VXLAN forwarding table, from MAC address to node.
        bridge: the MAC addresses that the bridge forwards to the tunnel.
        neighbours: the ARP table, from which the tunnel answers ARP requests.
    """

    tunnel: Mapping[str, RemoteEndpoint] = field(default_factory=dict)
    bridge: frozenset[str] = frozenset()
    neighbours: Mapping[IPv4Address, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ForwardingEntriesDiff:
    """A diff between two `ForwardingEntries`.

    Delete `drop` first, then apply `add`, which replaces entries with the same key.
    """

    add: ForwardingEntries
    drop: ForwardingEntries

    def __len__(self) -> int:
        return sum(len(e.tunnel) + len(e.bridge) + len(e.neighbours) for e in (self.add, self.drop))


def tunnel_port(port: int, node: IPv4Address) -> int:
    """Return the UDP port on which a node receives VXLAN packets: `port`, unless the node's address is loopback.

    Loopback nodes share a network namespace, in which each VNI can exist only once per port. Each of them therefore
    uses its own port, derived from its address. Addresses that differ only in the last byte never collide.
    """
    if not node.is_loopback:
        return port
    start = zlib.crc32(port.to_bytes(2, "big") + node.packed[:3])
    return _LOOPBACK_PORTS[(start + node.packed[3]) % len(_LOOPBACK_PORTS)]


def build_entries(neighbours: Iterable[Neighbour], *, port: int) -> ForwardingEntries:
    """Return the entries for `neighbours`. If an address appears twice, the last one wins.

    Args:
        port: the cluster's VXLAN port.
    """
    nodes = {neighbour.address: neighbour.node_address for neighbour in neighbours}
    macs = {address: derive_mac_address(address) for address in nodes}
    tunnel = {
        macs[a]: RemoteEndpoint(node, tunnel_port(port, node) if node.is_loopback else 0) for a, node in nodes.items()
    }
    return ForwardingEntries(tunnel, frozenset(tunnel), macs)


def diff_entries(wanted: ForwardingEntries, present: ForwardingEntries) -> ForwardingEntriesDiff:
    """Return the minimal changes that turn `present` into `wanted`."""
    return ForwardingEntriesDiff(
        add=ForwardingEntries(
            {mac: remote for mac, remote in wanted.tunnel.items() if present.tunnel.get(mac) != remote},
            wanted.bridge - present.bridge,
            {a: mac for a, mac in wanted.neighbours.items() if present.neighbours.get(a) != mac},
        ),
        drop=ForwardingEntries(
            {mac: remote for mac, remote in present.tunnel.items() if mac not in wanted.tunnel},
            present.bridge - wanted.bridge,
            {a: mac for a, mac in present.neighbours.items() if a not in wanted.neighbours},
        ),
    )
