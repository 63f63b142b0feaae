"""IPv4 ranges as integer pairs, which compare quickly: a cluster may have thousands of networks and nodes."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.networking.network import Network

AddressRange = tuple[int, int]
"""The first and the last address of a range."""

CLOUD_PREFIX_LENGTH: Final = 16
"""The typical prefix length of a cloud VPC. A host has a route only for its own part of it."""


def parse_ranges(texts: Iterable[str]) -> list[AddressRange]:
    """Return the ranges of the given subnets and addresses, skipping host names and IPv6."""
    return [found for found in map(parse_range, texts) if found is not None]


@lru_cache(maxsize=1 << 16)
def parse_range(text: str) -> AddressRange | None:
    """Return the range of a subnet or address, or None for a host name or IPv6."""
    try:
        subnet = IPv4Network(text)
    except ValueError:
        return None
    return int(subnet.network_address), int(subnet.broadcast_address)


def clear_host_bits(text: str) -> str:
    """Clear the host bits of a CIDR such as `10.0.1.5/16`, as Docker Swarm does. Other text is unchanged."""
    try:
        return str(IPv4Network(text, strict=False)) if "/" in text else text
    except ValueError:
        return text


def enclosing_range(address: str, bits: int) -> AddressRange | None:
    """Return the range of the /`bits` network that contains an address, or None for a host name or IPv6."""
    found, rest = parse_range(address), 2 ** (32 - bits) - 1
    return None if found is None else (found[0] & ~rest, found[1] | rest)


def range_contains(outer: AddressRange, inner: AddressRange | None) -> bool:
    """Return whether `outer` fully contains `inner`."""
    return inner is not None and outer[0] <= inner[0] and inner[1] <= outer[1]


def ranges_overlap(first: AddressRange, other: AddressRange | None) -> bool:
    """Return whether two ranges overlap."""
    return other is not None and first[0] <= other[1] and other[0] <= first[1]


def check_address(text: str, network: Network) -> None:
    """Validate a static address for a container.

    Raises:
        SwarmError: INVALID_ARGUMENT if the address is outside the network or reserved.
    """
    subnet, address = IPv4Network(network.subnet), IPv4Address(text)
    if address not in subnet or address in (subnet.network_address, subnet.broadcast_address):
        raise invalid(f"{address} is not a host address in the subnet {subnet} of the network {network.name}")
    if text == network.gateway:
        raise invalid(f"{address} is the gateway of the network {network.name}: choose another address")
    if text in network.spec.aux_addresses.values():
        raise invalid(f"{address} is reserved on the network {network.name}: choose another address")
