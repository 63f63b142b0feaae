"""Parsing of `HOST:PORT` addresses, and the default ports of a node."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from typing import Final

from swarmpy.errors import invalid

CONTROL_PORT: Final = 2377
BOOTSTRAP_OFFSET: Final = 1
USER_PORT: Final = 2376
VXLAN_PORT: Final = 4789
ENCRYPTED_PORT_OFFSET: Final = 1
"""Encrypted networks use the VXLAN port of unencrypted networks plus this offset."""
TASK_PORTS: Final = range(20000, 30000)
"""The host ports through which other nodes reach a node's tasks."""
PROBE_PORTS: Final = (29997, 29998)
"""The TCP ports at which nodes probe each other. They are among `TASK_PORTS`, but are not given to tasks."""
ECHO_PORT: Final = PROBE_PORTS[-1]
"""The UDP port at which a node acknowledges the datagrams that test the path MTU."""
DISCARD_PORT: Final = 9
"""The closed UDP port at which a node tests its WireGuard session with a peer."""
METRICS_PORT_WORKER: Final = 9323
METRICS_PORT_MANAGER: Final = 9324
PUBLIC_CLIENT_ADDRESS: Final = ipaddress.IPv4Address("192.88.99.1")
"""The source address that tasks see for the public clients whose connections a node relays.

It is the retired address of 6to4 relays. It is not private, so a task does not mistake such a client for a node.
"""
PUBLIC_CLIENT_TOS: Final = 7 << 2
"""The DSCP mark that a node sets on the packets that it relays for public clients.

The task's node rewrites the source of marked packets to `PUBLIC_CLIENT_ADDRESS`. The value is reserved for local use.
"""
TASK_IPV6_FALLBACK_RANGE: Final = ipaddress.IPv6Network("fd6b:3e91:c75a::/96")
"""The IPv6 addresses of tasks, which never leave their node. With a unique local address, programs try IPv4 first."""
TASK_IPV6_PREFERRED_RANGE: Final = ipaddress.IPv6Network("2001:2:0:c75a::/96")
"""The addresses of tasks on a node without IPv4. Programs treat this reserved range as global, and try IPv6 first."""
PRIVATE_RANGES: Final = tuple(
    map(ipaddress.ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"))
)


@dataclass(frozen=True, slots=True)
class Address:
    """A host and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def is_reachable_address(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    """Return whether an address is of a kind that other machines can send to."""
    return not (address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified)


def is_private_address(text: str) -> bool:
    """Return whether an IP address is in a private range. Unlike `is_private`, this includes carrier-grade NAT."""
    address = ipaddress.ip_address(text)
    return any(address in subnet for subnet in PRIVATE_RANGES)


def is_data_path_port(port: int) -> bool:
    """Return whether `port` is valid for overlay network tunnels; 0 selects the default.

    Encrypted networks use a second port next to it. The range stays below the ephemeral ports.
    """
    return not port or 1024 <= port < TASK_PORTS.start


def parse_address(text: str, what: str, default_port: int = CONTROL_PORT) -> Address:
    """Parse an address such as `10.0.0.1`, `10.0.0.1:2377` or `[::1]:2377`.

    Raises:
        SwarmError: INVALID_ARGUMENT; the message refers to the address as `what`.
    """
    host, colon, port = text.rpartition(":")
    if not colon or port.endswith("]") or (":" in host and not host.startswith("[")):
        host, port = text, str(default_port)
    host = host.removeprefix("[").removesuffix("]")
    if not host or not (port.isascii() and port.isdigit() and len(port) < 10) or not 0 < int(port) < 65536:
        raise invalid(f"{what} {text!r} is not a valid address: use HOST or HOST:PORT, such as 10.0.0.1:{default_port}")
    return Address(host, int(port))


def bootstrap_address(manager: Address) -> Address:
    """Return the default address at which a manager accepts join requests: its control port plus one.

    Raises:
        SwarmError: INVALID_ARGUMENT, that port would be above 65535.
    """
    if manager.port + BOOTSTRAP_OFFSET > 65535:
        raise invalid(
            f"{manager} leaves no port for joining nodes, which connect to the next higher port: "
            f"use a port below {manager.port}"
        )
    return Address(manager.host, manager.port + BOOTSTRAP_OFFSET)


def metrics_host(addr: str) -> str:
    """Return the loopback address to serve /metrics on.

    A node whose own address is a loopback address uses that one, so that several nodes can share a machine.
    """
    return addr if ipaddress.ip_address(addr).is_loopback else "127.0.0.1"
