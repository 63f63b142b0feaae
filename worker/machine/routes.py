"""The subnets in the machine's routing table.

Cluster networks must not overlap these subnets, or tasks could not reach the hosts in them.
"""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import AsyncGenerator, Callable, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from pathlib import Path
from typing import Final

from swarmpy.daemon.client import wait_ready
from swarmpy.linux.interface_addresses import discard_notifications
from swarmpy.util.clock import Clock
from swarmpy.worker.machine.netfilter import attributes

TABLE: Final = Path("/proc/net/route")
MAX_SUBNETS: Final = 256
"""Maximum number of subnets reported, largest first. An Internet router has a million routes."""
SETTLE_S: Final = 0.5
_READ_CHARACTERS: Final = 1 << 20
_ROUTE_GROUPS: Final = 0x40 | 0x400  # RTMGRP_IPV4_ROUTE and RTMGRP_IPV6_ROUTE
_ROUTE_MESSAGE: Final = struct.Struct("=IHH8xBB10x")  # length, type, flags; family, prefix length
_NEW_ROUTE, _GET_ROUTE, _DESTINATION, _DEVICE = 24, 26, 1, 4
MESH_GUARD_METRIC: Final = 2_000_004_788
"""The metric that identifies the `unreachable` route for the WireGuard mesh's address range.

It is so high that any other route to that range takes precedence.
"""


def routed_subnets(is_own_link: Callable[[str], bool], table: Path = TABLE) -> tuple[str, ...]:
    """Return the subnets (CIDR) that the machine has routes to, excluding the default route.

    Args:
        is_own_link: recognizes the names of the nodes' own interfaces, whose routes are ignored.
    """
    with table.open(encoding="ascii", errors="replace") as file:
        return parse(file.read(_READ_CHARACTERS), is_own_link)


def parse(text: str, is_own_link: Callable[[str], bool]) -> tuple[str, ...]:
    """Parse the subnets in `/proc/net/route`. Host routes are skipped, since they come and go with containers."""
    rows = [line.split() for line in text.splitlines()[1:]]
    found = {
        IPv4Network(f"{_address(row[1])}/{_address(row[7])}")
        for row in rows
        if len(row) > 7 and not is_own_link(row[0]) and row[6] != str(MESH_GUARD_METRIC)
    }
    subnets = _merge_siblings(network for network in found if 0 < network.prefixlen < 32)
    return tuple(map(str, sorted(subnets, key=lambda network: (network.prefixlen, network))[:MAX_SUBNETS]))


def _merge_siblings(networks: Iterable[IPv4Network]) -> set[IPv4Network]:
    """Merge sibling subnets into their supernet, since a router may have thousands of adjacent ones.

    A subnet that lies inside a larger subnet is still listed separately. The machine may be directly attached to the
    small subnet, while it reaches the rest of the large one through a gateway.
    """
    merged = set(networks)
    for bits in range(31, 1, -1):
        for half in [network for network in merged if network.prefixlen == bits]:
            other = IPv4Network((int(half.network_address) ^ 1 << 32 - bits, bits))
            if half in merged and other in merged:
                merged -= {half, other}
                merged.add(half.supernet())
    return merged


def _address(field: str) -> IPv4Address:
    """Parse an address written as a hexadecimal number in host byte order."""
    return IPv4Address(socket.ntohl(int(field, 16)))


def route_device(address: IPv4Address | IPv6Address) -> str:
    """Return the interface through which the machine reaches an address, or an empty string if there is none."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    destination = attributes.attribute(_DESTINATION, address.packed)
    length = _ROUTE_MESSAGE.size + len(destination)
    request = _ROUTE_MESSAGE.pack(length, _GET_ROUTE, attributes.NLM_F_REQUEST, family, address.max_prefixlen)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE) as sock:
            sock.send(request + destination)
            response = sock.recv(4096)  # the kernel has responded when `send` returns
        is_found = _ROUTE_MESSAGE.unpack_from(response)[1] == _NEW_ROUTE
        index = attributes.parse(response[_ROUTE_MESSAGE.size :]).get(_DEVICE, b"") if is_found else b""
        return socket.if_indextoname(int.from_bytes(index, sys.byteorder))
    except OSError:
        return ""


async def watch_changes(clock: Clock, settle_s: float = SETTLE_S) -> AsyncGenerator[None, None]:
    """Yield immediately, then shortly after each route change. Yield nothing if netlink is unavailable."""
    try:
        sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    except OSError:
        return
    with sock:
        sock.bind((0, _ROUTE_GROUPS))
        while True:
            yield
            await wait_ready(sock, write=False)
            await clock.sleep(settle_s)
            discard_notifications(sock)
