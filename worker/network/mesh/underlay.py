"""The machine's side of the mesh: the addresses at which other nodes may reach it, and their links' MTU."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final

from swarmpy.daemon.node_address import address_family, default_source
from swarmpy.worker.machine.interfaces import is_local_address
from swarmpy.worker.network.link import messages, mtu
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.mesh.endpoint_choice import is_usable_endpoint

_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")


def own_endpoints(public_addr: str, external: Sequence[str], address_range: str) -> tuple[str, ...]:
    """Return this node's endpoint candidates, best first.

    The source address of each default route is added if `public_addr` is of the other family, so that peers with only
    that family can be reached, or if the machine has lost `public_addr`.

    Args:
        public_addr: swarmpyd's `--data-addr`.
        external: configured hosts, which need not be on this machine. Names are skipped.
    """
    local = [public_addr] if is_local_address(public_addr) else []
    families = {address_family(address) for address in local}
    local += [default_source(family) for family in (socket.AF_INET, socket.AF_INET6) if family not in families]
    return tuple(host for host in dict.fromkeys((*external, *local)) if is_usable_endpoint(host, address_range))


def underlay_mtu(endpoints: Sequence[str]) -> int:
    """Return the smallest MTU of the links that have these addresses, or Ethernet's if none has.

    Raises:
        SwarmError: the kernel does not respond.
    """
    with RtnetlinkSocket() as sock:
        rows = map(messages.read_address, sock.dump(messages.dump(messages.GET_ADDRESS)))
        addresses = [*((index, interface.ip) for index, interface in rows), *_ipv6_addresses()]
        names = {socket.if_indextoname(index) for index, address in addresses if str(address) in endpoints}
        links = filter(None, map(sock.get, names))
        return min((messages.read_link(link).mtu for link in links), default=mtu.ETHERNET)


def _ipv6_addresses() -> list[tuple[int, IPv4Address | IPv6Address]]:
    """Return each IPv6 address of the machine, after the index of its link."""
    lines = _IPV6_ADDRESSES.read_text().splitlines() if _IPV6_ADDRESSES.exists() else []
    return [(int(index, 16), IPv6Address(int(address, 16))) for address, index, *_ in map(str.split, lines)]
