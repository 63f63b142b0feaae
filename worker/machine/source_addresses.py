"""The source addresses that connections from this machine and its containers can have."""

from __future__ import annotations

import contextlib
import re
import socket
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Final

import structlog

from swarmpy.linux.interface_addresses import all_addresses

log = structlog.get_logger()

_CONTAINER_DEVICE: Final = re.compile(r"sp.+|docker.+|br-[0-9a-f]{12}|podman\d+|cni.+")
"""The interfaces of swarmpy's tasks and mesh, and the bridges of other engines."""


def host_addresses() -> tuple[str, ...]:
    """Return the IP addresses from which this host's traffic may come. Container interfaces are left out.

    There are none if netlink is unavailable. The managers then treat the node's addresses as unknown.
    """
    try:
        devices = all_addresses()
    except OSError as error:
        log.warning("host_addresses_unknown", error=str(error))
        return ()
    return tuple(sorted(address for address, device in devices.items() if not _CONTAINER_DEVICE.fullmatch(device)))


def local_sources(node_address: str, tables: Path = Path("/proc/net")) -> set[IPv4Network | IPv6Network]:
    """Return the machine's own addresses, and the networks that it routes to containers or into the mesh.

    These networks cover every source address from which a container can connect to its host, since a connection works
    only if the host routes the responses back to the container.
    """
    found = set(map(ip_network, all_addresses()))
    # A node on a loopback address shares its machine with other nodes, which use the other loopback addresses.
    if not ip_address(node_address).is_loopback:
        found.add(IPv4Network("127.0.0.0/8"))
    for row in map(str.split, (tables / "route").read_text(errors="replace").splitlines()):
        if _CONTAINER_DEVICE.fullmatch(row[0]):
            found.add(IPv4Network((socket.ntohl(int(row[1], 16)), int(row[7], 16).bit_count())))
    with contextlib.suppress(FileNotFoundError):  # IPv6 is off
        for row in map(str.split, (tables / "ipv6_route").read_text(errors="replace").splitlines()):
            if _CONTAINER_DEVICE.fullmatch(row[-1]):
                found.add(IPv6Network((int(row[0], 16), int(row[1], 16))))
    return {network for network in found if network.prefixlen}
