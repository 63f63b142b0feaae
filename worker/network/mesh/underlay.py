"""The network below the WireGuard mesh: this machine's reachable addresses, the MTU of their links, and its routes."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from pathlib import Path
from typing import Final

from swarmpy.daemon.node_address import address_family, default_source, is_local_address
from swarmpy.worker.machine.routes import MESH_GUARD_METRIC
from swarmpy.worker.network.link import messages, mtu
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket

_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")


def local_addresses(public_addr: str) -> list[str]:
    """Return the machine's addresses that may serve as endpoints, best first.

    The first is `public_addr` (swarmpyd's `--data-addr`). The second is for peers that have only the other IP version:
    it is the source address of that version's default route. If the machine no longer has `public_addr`, the source
    addresses of the IPv4 and IPv6 default routes are returned.
    """
    local = [public_addr] if is_local_address(public_addr) else []
    families = {address_family(address) for address in local}
    others = (default_source(family) for family in (socket.AF_INET, socket.AF_INET6) if family not in families)
    return [*local, *filter(None, others)]


def underlay_mtu(endpoints: Sequence[str]) -> int:
    """Return the smallest MTU of the interfaces that hold an address in `endpoints`; by default, Ethernet's MTU.

    Raises:
        SwarmError: the kernel does not respond.
    """
    with RtnetlinkSocket() as sock:
        rows = map(messages.read_address, sock.dump(messages.dump(messages.GET_ADDRESS)))
        addresses = [*((index, interface.ip) for index, interface in rows), *_ipv6_addresses()]
        names = {socket.if_indextoname(index) for index, address in addresses if str(address) in endpoints}
        links = filter(None, map(sock.get, names))
        return min((messages.read_link(link).mtu for link in links), default=mtu.ETHERNET)


def range_problem(address_range: str, device: str) -> str:
    """Return why the mesh's range cannot be routed to its device on this machine, with the fix; empty if it can.

    Raises:
        SwarmError: the kernel does not respond.
    """
    with RtnetlinkSocket() as sock:
        own_index = sock.find(device) or None
        routes = filter(None, map(messages.read_route, sock.dump(messages.dump(messages.GET_ROUTE))))
    others = (route for route in routes if route.index != own_index and route.metric != MESH_GUARD_METRIC)
    if (overlap := find_conflict(IPv4Network(address_range), others)) is None:
        return ""
    return (
        f"the mesh range {address_range} overlaps {overlap} on this machine: move that network to another subnet, or "
        "use a mesh with another --mesh-range"
    )


def find_conflict(mesh: IPv4Network, routes: Iterable[messages.Route]) -> IPv4Network | None:
    """Return a routed network that lies inside the mesh's range, or a directly connected network that overlaps it.

    A wider route through a gateway, such as a provider's 10.0.0.0/8, is no conflict: it is like a default route.
    """
    for route in routes:
        if route.destination.subnet_of(mesh) or (route.near and route.destination.overlaps(mesh)):
            return route.destination
    return None


def _ipv6_addresses() -> list[tuple[int, IPv4Address | IPv6Address]]:
    """Return the machine's IPv6 addresses as (link index, address) pairs."""
    lines = _IPV6_ADDRESSES.read_text().splitlines() if _IPV6_ADDRESSES.exists() else []
    return [(int(index, 16), IPv6Address(int(address, 16))) for address, index, *_ in map(str.split, lines)]
