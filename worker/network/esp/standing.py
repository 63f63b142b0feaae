"""The desired IPsec state for given peers and keys, and the steps to reach it. Pure.

While a node has any encrypted network, two catch-all policies guard the port: inbound packets must be encrypted, and
outbound packets are blocked. Each peer has a higher-priority outbound policy that encrypts instead. The design fails
closed: if an association, key or peer is missing, no cleartext packet is sent or accepted.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Final

from swarmpy.model.network_keys import NetworkKey, Ring, spoken

CIPHER_KEY_BYTES: Final = 16
HASH_KEY_BYTES: Final = 32
_NUMBERS: Final = 4


@dataclass(frozen=True, slots=True)
class Association:
    """An IPsec security association: one direction between two nodes, with one key. Hidden keys read back as zeros."""

    sender: IPv4Address
    receiver: IPv4Address
    spi: int
    cipher_key: bytes = field(repr=False)
    hash_key: bytes = field(repr=False)

    @property
    def name(self) -> tuple[IPv4Address, int]:
        """The association's unique key at the receiver: its address and the SPI."""
        return self.receiver, self.spi

    def agrees(self, other: Association | None) -> bool:
        """Return whether `other` is the same association. Keys are compared only if the kernel reveals them."""
        if other is None or (self.sender, self.name) != (other.sender, other.name):
            return False
        hidden = not any(self.hash_key) or not any(other.hash_key)
        return hidden or (self.cipher_key, self.hash_key) == (other.cipher_key, other.hash_key)


@dataclass(frozen=True, slots=True)
class Policy:
    """An IPsec policy for packets to the UDP port of encrypted networks.

    Args:
        outbound: whether it applies to outgoing or incoming packets.
        peer: the destination node; None for the catch-all policy.
        spi: the association to encrypt with. 0 for the inbound policy (any association) and the blocking one.
    """

    outbound: bool
    peer: IPv4Address | None = None
    spi: int = 0

    @property
    def name(self) -> tuple[bool, IPv4Address | None]:
        return self.outbound, self.peer


ENTRY: Final = Policy(outbound=False)
NO_WAY_OUT: Final = Policy(outbound=True)
GUARDS: Final = frozenset({ENTRY, NO_WAY_OUT})


@dataclass(frozen=True, slots=True)
class IpsecState:
    """A node's current or desired IPsec state."""

    associations: frozenset[Association] = frozenset()
    policies: frozenset[Policy] = frozenset()

    @property
    def peers(self) -> frozenset[IPv4Address]:
        """The nodes that have an outbound policy."""
        return frozenset(policy.peer for policy in self.policies if policy.peer is not None)


Step = Association | Policy


@dataclass(frozen=True, slots=True)
class Change:
    """One IPsec change: add or replace an association or policy, or delete it if `drop` is set."""

    what: Step
    drop: bool = False


def spi_of(key: NetworkKey, sender: IPv4Address) -> int:
    """Return the SPI (security parameter index) for a key and sender.

    It is unique across senders and across the keys of consecutive rings, unless two node addresses differ only in their
    first two bits.
    """
    return int(sender) ^ (key.number % _NUMBERS) << 30


@functools.lru_cache(maxsize=8192)
def association(key: NetworkKey, sender: IPv4Address, receiver: IPv4Address) -> Association:
    """Return the association from `sender` to `receiver`. Each pair and direction derives its own keys."""
    info = b"swarmpy encrypted network" + sender.packed + receiver.packed
    # Imported lazily: it takes 7 MB, and only nodes with encrypted networks need it.
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    derived = HKDF(SHA256(), CIPHER_KEY_BYTES + HASH_KEY_BYTES, salt=None, info=info).derive(key.secret)
    return Association(sender, receiver, spi_of(key, sender), derived[:CIPHER_KEY_BYTES], derived[CIPHER_KEY_BYTES:])


def standing(own: IPv4Address, peers: Collection[IPv4Address], ring: Ring) -> IpsecState:
    """Return the desired IPsec state of a node with these peers. Without keys, all outbound traffic is blocked."""
    if not ring:
        return IpsecState(policies=GUARDS)
    pairs = [pair for peer in peers for pair in ((own, peer), (peer, own))]
    by = spi_of(spoken(ring), own)
    return IpsecState(
        frozenset(association(key, *pair) for key in ring for pair in pairs),
        GUARDS | {Policy(outbound=True, peer=peer, spi=by) for peer in peers},
    )


def way(present: IpsecState, wanted: IpsecState) -> Iterator[Change]:
    """Yield the changes from `present` to `wanted`, ordered so that no packet is lost or sent in cleartext.

    The catch-all policies come first. An association is added before any policy uses it, and deleted only after none
    does.
    """
    stand = {one.name: one for one in present.associations}
    policies = present.policies
    yield from (Change(guard) for guard in (NO_WAY_OUT, ENTRY) if guard in wanted.policies - policies)
    for one in _sorted(wanted.associations):
        there = stand.get(one.name)
        if not one.agrees(there):
            if there is not None:  # same SPI, but a stale key from an earlier cluster state
                yield Change(there, drop=True)
            yield Change(one)
    yield from (Change(one) for one in _in_order(wanted.policies - policies - GUARDS))
    names = {one.name for one in wanted.policies}
    yield from (Change(one, drop=True) for one in _in_order(policies - GUARDS) if one.name not in names)
    held = {one.name for one in wanted.associations}
    yield from (Change(one, drop=True) for one in _sorted(present.associations) if one.name not in held)
    yield from (Change(guard, drop=True) for guard in (ENTRY, NO_WAY_OUT) if guard in policies - wanted.policies)


def _sorted(associations: Collection[Association]) -> list[Association]:
    return sorted(associations, key=lambda one: (one.receiver, one.spi))


def _in_order(policies: Collection[Policy]) -> list[Policy]:
    return sorted(policies, key=lambda one: int(one.peer or 0))
