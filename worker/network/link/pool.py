"""A subnet for a node's tasks that nothing else on the machine uses, and who has which address of it; pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.subnets import CLOUD_BITS

SUBNET_BITS: Final = 20
_SMALLEST_BITS: Final = 29
QUARANTINE_S: Final = 30.0
"""How long an address that was given back is given to nobody: connections and caches of others outlive their task."""

# In order of preference: first the ranges that Compose files are least likely to name as a fixed subnet. None names
# 172.17.0.0/16, which is Docker's default bridge; a Docker that starts later assigns addresses from its lower half.
# 172.16.0.0/16 is left to clouds.
POOLS: Final = (
    IPv4Network("172.17.128.0/17"),
    IPv4Network("172.26.0.0/15"),
    IPv4Network("172.18.0.0/15"),
    IPv4Network("172.20.0.0/14"),
    IPv4Network("172.24.0.0/13"),
    IPv4Network("192.168.0.0/16"),
)
"""Where a node looks for its subnet by itself."""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What is known beside the machine's routes, for much is reached by the default one.

    Args:
        pools: where the administrator wants the node's subnet; empty for POOLS.
        peers: the addresses of managers and nodes, this one's among them.
        networks: the subnets of the cluster's networks.
    """

    pools: tuple[IPv4Network, ...] = ()
    peers: frozenset[IPv4Address] = frozenset()
    networks: frozenset[IPv4Network] = frozenset()

    @property
    def avoid(self) -> frozenset[IPv4Network]:
        """What the node's subnet has to keep clear of.

        Where more nodes will be nobody knows: around those that there are, unless the administrator knows better.
        """
        bits = 32 if self.pools else CLOUD_BITS
        return self.networks | {IPv4Network((peer, bits), strict=False) for peer in self.peers}


@dataclass(frozen=True, slots=True)
class Reached:
    """What the machine has routes to, but for the default one: networks that it is on, and those beyond others."""

    near: tuple[IPv4Network, ...] = ()
    far: tuple[IPv4Network, ...] = ()


def in_the_way(reached: Reached, others: Iterable[IPv4Network], pools: Sequence[IPv4Network]) -> list[IPv4Network]:
    """Return what a subnet of these pools is to keep clear of.

    A far network that is larger than a whole pool tells no part of that from another, as the default route does not: a
    VPN may have two for all there is, a company's router one for all private addresses. Such are passed over as long as
    they leave no room, the widest first.

    Args:
        others: what is in use, though the machine may have no route for it.
    """
    wide = {network for network in reached.far if any(network != pool and pool.subnet_of(network) for pool in pools)}
    taken = [*others, *reached.near, *(network for network in reached.far if network not in wide)]
    rest = sorted(wide, key=lambda network: (network.prefixlen, network))
    while rest and next(_free([*taken, *rest], pools), None) is None:
        del rest[0]
    return [*taken, *rest]


def pick_subnet(taken: Iterable[IPv4Network], pools: Sequence[IPv4Network] = POOLS, *, start: int = 0) -> IPv4Network:
    """Return the first /20 of `pools` that overlaps none of `taken`; a pool that is smaller counts as a whole.

    Args:
        taken: what to keep clear of (`in_the_way`); the default route does not count.
        start: which candidate of each pool is tried first, so that nodes that start together on one machine do not
            collide. A pool is used only when those before it are full.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED, all are taken; INVALID_ARGUMENT, a pool has no room for a task.
    """
    if small := [str(pool) for pool in pools if pool.prefixlen > _SMALLEST_BITS]:
        raise invalid(f"the address pool {small[0]} is too small for a gateway and tasks: give it a /{_SMALLEST_BITS}")
    if (found := next(_free(taken, pools, start), None)) is not None:
        return found
    names = ", ".join(str(pool) for pool in pools)
    raise SwarmError(
        Code.RESOURCE_EXHAUSTED,
        f"no /{SUBNET_BITS} of {names} is free of this machine's routes and of the cluster's addresses: give this node "
        "another pool by address-pools in [network] of its node.toml",
    )


def _free(taken: Iterable[IPv4Network], pools: Sequence[IPv4Network], start: int = 0) -> Iterator[IPv4Network]:
    used = [network for network in taken if network.prefixlen]
    for pool in pools:
        candidates = list(pool.subnets(new_prefix=max(SUBNET_BITS, pool.prefixlen)))
        for offset in range(len(candidates)):
            candidate = candidates[(start + offset) % len(candidates)]
            if not any(candidate.overlaps(network) for network in used):
                yield candidate


@dataclass
class Leases:
    """Who has which address of a subnet. The first one is the gateway's; net and broadcast address are nobody's.

    Addresses are given out in turn, so that one comes back as late as can be, and never within QUARANTINE_S.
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
        """How many addresses there are to give."""
        return self.subnet.num_addresses - 3

    def allocate(self, owner: str, now_s: float) -> IPv4Address:
        """Return the address of `owner`, the one it has or a new one.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, all are held or were given back just now.
        """
        if owner in self.held:
            return self.held[owner]
        self._forget(now_s)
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
            f"{len(self.freed_s)} were given back less than {QUARANTINE_S:g} s ago",
            retryable=True,
        )

    def release(self, owner: str, now_s: float) -> IPv4Address | None:
        """Take back the address of `owner`; None if it has none."""
        address = self.held.pop(owner, None)
        if address is not None:
            self.freed_s[address] = now_s
        return address

    def _forget(self, now_s: float) -> None:
        self.freed_s = {a: at for a, at in self.freed_s.items() if now_s - at < QUARANTINE_S}
