"""MTU calculation for task links and networks. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Interface
from typing import Final

from swarmpy.worker.network.link.messages import Link, Route

ETHERNET: Final = 1500
MIN_MTU: Final = 576
OVERHEAD: Final = 50
"""VXLAN overhead: the IPv4 (20), UDP (8) and VXLAN (8) headers, and the inner Ethernet header (14)."""

_ESP: Final = 40
"""ESP overhead: header (8), initialization vector (16) and integrity hash (16)."""
_BLOCK: Final = 16
_TRAILER: Final = 2
_IPV4: Final = 20

# The outer packet's length field has 16 bits.
_MAX_MTU: Final = 65535 - OVERHEAD


def for_address(address: IPv4Address, addresses: Iterable[tuple[int, IPv4Interface]], links: Iterable[Link]) -> int:
    """Return the MTU of the link that has `address`, or 1500 if none has. Any 127.x.x.x address matches `lo`."""
    mtus = {link.index: link.mtu for link in links}
    found = [
        mtus[index]
        for index, interface in addresses
        if index in mtus and (interface.ip == address or (address.is_loopback and interface.ip.is_loopback))
    ]
    return min(found, default=ETHERNET)


def for_egress(routes: Iterable[Route], links: Iterable[Link], underlay: int = ETHERNET) -> int:
    """Return the MTU of a task's egress link: the MTU of the host's default route, but at most 1500.

    Args:
        underlay: the MTU of the link to other nodes, which also caps the result. A program on another node may connect
            to a published port over that node's loopback, which has a large MTU. Only the MSS that the task announces
            then keeps the program's packets small enough.
    """
    mtus = {link.index: link.mtu for link in links}
    found = [mtus[route.index] for route in routes if route.destination.prefixlen == 0 and route.index in mtus]
    return max(MIN_MTU, min([*found, underlay, ETHERNET]))


def for_network(wanted: int, underlay: int, *, tunnelled: bool, encrypted: bool = False) -> int:
    """Return a network's MTU on this node: `wanted` (0 for the maximum), capped to what the underlay can carry.

    Args:
        underlay: the MTU of the link that carries the tunnel; ignored for a node-local network.
    """
    outer = min(underlay, _MAX_MTU + OVERHEAD)
    maximum = (_encrypted(outer) if encrypted else outer) - OVERHEAD if tunnelled else ETHERNET
    if not tunnelled and wanted:
        maximum = _MAX_MTU
    return max(MIN_MTU, min(wanted or maximum, maximum))


def _encrypted(outer: int) -> int:
    """Return the largest packet size that fits into `outer` bytes after ESP encryption and block padding."""
    return _IPV4 + (outer - _IPV4 - _ESP) // _BLOCK * _BLOCK - _TRAILER
