"""IP address management for a node's tasks: choosing a free subnet, and leasing addresses from it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.networking.subnets import CLOUD_PREFIX_LENGTH

SUBNET_BITS: Final = 20
_SMALLEST_BITS: Final = 29
QUARANTINE_S: Final = 30.0
"""How long a released address stays unused, because peers' connections and caches can outlive the task."""

# In order of preference: first the ranges that Compose files are least likely to use as a fixed subnet. No Compose file
# uses 172.17.0.0/16, which is Docker's default bridge. If Docker starts later, it assigns addresses from the lower half
# of that range. 172.16.0.0/16 is left to cloud providers.
POOLS: Final = (
    IPv4Network("172.17.128.0/17"),
    IPv4Network("172.26.0.0/15"),
    IPv4Network("172.18.0.0/15"),
    IPv4Network("172.20.0.0/14"),
    IPv4Network("172.24.0.0/13"),
    IPv4Network("192.168.0.0/16"),
)
"""The default address pools from which a node picks its subnet."""


@dataclass(frozen=True, slots=True)
class SubnetConstraints:
    """Constraints on the node's subnet that the routing table cannot show, because the default route hides them.

    Args:
        pools: the configured address pools; empty for POOLS.
        peers: the addresses of managers and nodes, including this one.
        networks: the subnets of the cluster's networks.
    """

    pools: tuple[IPv4Network, ...] = ()
    peers: frozenset[IPv4Address] = frozenset()
    networks: frozenset[IPv4Network] = frozenset()

    @property
    def avoid(self) -> frozenset[IPv4Network]:
        """The ranges that the node's subnet must not overlap.

        Unless pools are configured, a whole range around each peer's address is avoided. Nodes that join later are
        likely to have addresses in that range.
        """
        bits = 32 if self.pools else CLOUD_PREFIX_LENGTH
        return self.networks | {IPv4Network((peer, bits), strict=False) for peer in self.peers}


@dataclass(frozen=True, slots=True)
class HostRoutes:
    """The host's non-default routes: `near` has the directly connected networks, and `far` has all the others."""

    near: tuple[IPv4Network, ...] = ()
    far: tuple[IPv4Network, ...] = ()


def conflicting_networks(
    routes: HostRoutes, others: Iterable[IPv4Network], pools: Sequence[IPv4Network]
) -> list[IPv4Network]:
    """Return the networks that a subnet from `pools` must not overlap.

    A route that is not directly connected and is wider than a whole pool does not show that the pool is in use. For
    example, a VPN may add two routes that cover everything, or one route may cover all private addresses. Such
    routes are ignored, widest first, until a subnet is free.

    Args:
        others: networks in use for which the host may have no route.
    """
    wide = {network for network in routes.far if any(network != pool and pool.subnet_of(network) for pool in pools)}
    taken = [*others, *routes.near, *(network for network in routes.far if network not in wide)]
    rest = sorted(wide, key=lambda network: (network.prefixlen, network))
    while rest and next(_free_subnets([*taken, *rest], pools), None) is None:
        del rest[0]
    return [*taken, *rest]


def pick_subnet(taken: Iterable[IPv4Network], pools: Sequence[IPv4Network] = POOLS, *, start: int = 0) -> IPv4Network:
    """Return the first /20 of `pools` that overlaps none of `taken`. A smaller pool is used whole.

    Args:
        taken: the networks to avoid (see `conflicting_networks`); the default route is ignored.
        start: the first candidate to try in each pool, so that nodes starting together on one machine do not collide. A
            pool is used only when the earlier ones are full.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED if all are taken; INVALID_ARGUMENT if a pool is too small for a task.
    """
    if small := [str(pool) for pool in pools if pool.prefixlen > _SMALLEST_BITS]:
        raise invalid(
            f"the address pool {small[0]} is too small for a gateway and tasks: use a /{_SMALLEST_BITS} or larger"
        )
    if (found := next(_free_subnets(taken, pools, start), None)) is not None:
        return found
    names = ", ".join(str(pool) for pool in pools)
    raise SwarmError(
        Code.RESOURCE_EXHAUSTED,
        f"every /{SUBNET_BITS} of {names} overlaps this machine's routes or the cluster's addresses; set "
        "address-pools under [network] in this node's node.toml to another pool",
    )


def _free_subnets(taken: Iterable[IPv4Network], pools: Sequence[IPv4Network], start: int = 0) -> Iterator[IPv4Network]:
    used = [network for network in taken if network.prefixlen]
    for pool in pools:
        candidates = list(pool.subnets(new_prefix=max(SUBNET_BITS, pool.prefixlen)))
        for offset in range(len(candidates)):
            candidate = candidates[(start + offset) % len(candidates)]
            if not any(candidate.overlaps(network) for network in used):
                yield candidate


@dataclass
class SubnetAddressLeases:
    """The address leases of a subnet. The first host address is reserved for the gateway.

    Allocation is round-robin, so an address is reused as late as possible, and never within QUARANTINE_S.
    """

    subnet: IPv4Network
    held: dict[str, IPv4Address] = field(default_factory=dict)
    freed_s: dict[IPv4Address, float] = field(default_factory=dict)
    cursor: int = 0

    @property
    def gateway(self) -> IPv4Address:
        return self.subnet.network_address + 1

    @property
    def size(self) -> int:
        """The number of addresses available for leasing."""
        return self.subnet.num_addresses - 3

    def allocate(self, owner: str, now_s: float) -> IPv4Address:
        """Return the address leased to `owner`, allocating one if necessary.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if all addresses are leased or in quarantine.
        """
        if owner in self.held:
            return self.held[owner]
        self._expire_quarantine(now_s)
        held = set(self.held.values())
        for offset in range(self.size):
            number = (self.cursor + offset) % self.size
            address = self.gateway + 1 + number
            if address not in held and address not in self.freed_s:
                self.held[owner] = address
                self.cursor = (number + 1) % self.size
                return address
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED,
            f"this node's address pool {self.subnet} has no free address: {len(held)} of {self.size} are in use, "
            f"{len(self.freed_s)} were released less than {QUARANTINE_S:g} s ago",
            retryable=True,
        )

    def release(self, owner: str, now_s: float) -> IPv4Address | None:
        """Release and return the address of `owner`, or return None if it has none."""
        address = self.held.pop(owner, None)
        if address is not None:
            self.freed_s[address] = now_s
        return address

    def _expire_quarantine(self, now_s: float) -> None:
        self.freed_s = {a: at for a, at in self.freed_s.items() if now_s - at < QUARANTINE_S}
