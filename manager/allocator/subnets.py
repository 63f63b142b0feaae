"""Selection of a free subnet, a gateway and a VXLAN id (VNI) for a new network. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Final

import msgspec

from swarmpy.model.networking.network import Network
from swarmpy.model.networking.subnets import AddressRange, parse_ranges, range_contains
from swarmpy.model.states import NetworkDriver

FIRST_VNI: Final = 2**23
"""Far above Docker's VNIs, which start at 4097 on the same UDP port; a VNI must be unique on a host."""

VNI_COUNT: Final = 2**23
"""The size of the VNI range that starts at `FIRST_VNI`."""


@dataclass(frozen=True)
class ReservedRanges:
    """The address ranges that a new subnet must avoid.

    `networks` lists all existing networks. `ranges` holds recently released subnets, the ranges around nodes'
    addresses, and addresses of tasks whose network was removed. `reached` holds the subnets that nodes have routes to.
    """

    networks: Sequence[Network]
    ranges: Sequence[AddressRange] = ()
    reached: Collection[AddressRange] = ()


def allocate_network(network: Network, taken: ReservedRanges, pools: Sequence[str], mask: int) -> Network:
    """Return the network with its subnet, gateway and VNI set, or with `problem` explaining why it has none.

    Args:
        pools, mask: the CIDR ranges to pick subnets from, and the subnets' prefix length.
    """
    requested = network.spec.subnet
    subnet = IPv4Network(requested) if requested else pick_subnet(pools, mask, _used_ranges(taken), taken.reached)
    if subnet is None:
        problem = f"no subnet of /{mask} is free in {', '.join(pools)}: remove a network, or create it with --subnet"
        return msgspec.structs.replace(network, problem=problem)
    vni = pick_vni(network.id, taken.networks) if network.spec.driver is NetworkDriver.OVERLAY else 0
    gateway = network.spec.gateway or str(subnet[1])
    return msgspec.structs.replace(network, subnet=str(subnet), gateway=gateway, vni=vni, problem="")


def pick_subnet(
    pools: Sequence[str], mask: int, taken: Iterable[AddressRange], routed: Collection[AddressRange] = ()
) -> IPv4Network | None:
    """Return the first free subnet with prefix length `mask` in the pools; None if there is none.

    Args:
        routed: the subnets that nodes have routes to. A route that covers a whole pool is ignored for that pool, since
            no part of the pool could avoid it.
    """
    taken = tuple(taken)
    size = 2 ** (32 - mask)
    for pool in parse_ranges(pools):
        start, last = pool
        routes = (route for route in routed if not range_contains(route, pool))
        # With the ranges sorted by start, one pass is enough.
        for first_used, last_used in sorted((*taken, *routes)):
            if first_used >= start + size:
                break
            if last_used >= start:
                start = (last_used // size + 1) * size
        if start + size - 1 <= last:
            return IPv4Network((start, mask))
    return None


def pick_vni(network_id: str, networks: Iterable[Network]) -> int:
    """Return an unused VNI, derived from the network's random id.

    Nodes keep a removed network's tunnel until its last task stops, and cannot create another with the same VNI. A
    random choice makes early reuse unlikely without the leader tracking released VNIs.
    """
    used = {network.vni for network in networks}
    first = zlib.crc32(network_id.encode())
    return next(vni for n in range(VNI_COUNT) if (vni := FIRST_VNI + (first + n) % VNI_COUNT) not in used)


def _used_ranges(taken: ReservedRanges) -> list[AddressRange]:
    return [*taken.ranges, *parse_ranges(network.subnet or network.spec.subnet for network in taken.networks)]
