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

from swarmpy.model.networking.network_keys import KeyRing, NetworkKey, active_key

CIPHER_KEY_BYTES: Final = 16
HASH_KEY_BYTES: Final = 32
_KEY_SLOTS: Final = 4


@dataclass(frozen=True, slots=True)
class IpsecSecurityAssociation:
    """An IPsec security association: one direction between two nodes, with one key.

    If the kernel hides an association's keys, they are read back as zeros.
    """

    sender: IPv4Address
    receiver: IPv4Address
    spi: int
    cipher_key: bytes = field(repr=False)
    hash_key: bytes = field(repr=False)

    @property
    def name(self) -> tuple[IPv4Address, int]:
        """The association's unique key at the receiver: its address and the SPI."""
        return self.receiver, self.spi

    def matches(self, other: IpsecSecurityAssociation | None) -> bool:
        """Return whether `other` is the same association. Keys are compared only if the kernel reveals them."""
        if other is None or (self.sender, self.name) != (other.sender, other.name):
            return False
        hidden = not any(self.hash_key) or not any(other.hash_key)
        return hidden or (self.cipher_key, self.hash_key) == (other.cipher_key, other.hash_key)


@dataclass(frozen=True, slots=True)
class IpsecPolicy:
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


REQUIRE_INBOUND_ESP: Final = IpsecPolicy(outbound=False)
BLOCK_OUTBOUND: Final = IpsecPolicy(outbound=True)
CATCH_ALL_POLICIES: Final = frozenset({REQUIRE_INBOUND_ESP, BLOCK_OUTBOUND})


@dataclass(frozen=True, slots=True)
class IpsecState:
    """A node's current or desired IPsec state."""

    associations: frozenset[IpsecSecurityAssociation] = frozenset()
    policies: frozenset[IpsecPolicy] = frozenset()

    @property
    def peers(self) -> frozenset[IPv4Address]:
        """The nodes that have an outbound policy."""
        return frozenset(policy.peer for policy in self.policies if policy.peer is not None)


IpsecObject = IpsecSecurityAssociation | IpsecPolicy


@dataclass(frozen=True, slots=True)
class IpsecChange:
    """One IPsec change: add or replace an association or policy, or delete it if `drop` is set."""

    what: IpsecObject
    drop: bool = False


def spi_of(key: NetworkKey, sender: IPv4Address) -> int:
    """Return the SPI (security parameter index) for a key and sender.

    The SPI is unique across senders, and across the keys that are in use before and after a key rotation. The exception
    is two node addresses that differ only in their first two bits.
    """
    return int(sender) ^ (key.number % _KEY_SLOTS) << 30


@functools.lru_cache(maxsize=8192)
def derive_association(key: NetworkKey, sender: IPv4Address, receiver: IPv4Address) -> IpsecSecurityAssociation:
    """Return the association from `sender` to `receiver`. Each pair and direction derives its own keys."""
    info = b"swarmpy encrypted network" + sender.packed + receiver.packed
    # Imported lazily: it takes 7 MB, and only nodes with encrypted networks need it.
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    derived = HKDF(SHA256(), CIPHER_KEY_BYTES + HASH_KEY_BYTES, salt=None, info=info).derive(key.secret)
    return IpsecSecurityAssociation(
        sender, receiver, spi_of(key, sender), derived[:CIPHER_KEY_BYTES], derived[CIPHER_KEY_BYTES:]
    )


def desired_state(own: IPv4Address, peers: Collection[IPv4Address], ring: KeyRing) -> IpsecState:
    """Return the desired IPsec state of a node with these peers. Without keys, all outbound traffic is blocked."""
    if not ring:
        return IpsecState(policies=CATCH_ALL_POLICIES)
    pairs = [pair for peer in peers for pair in ((own, peer), (peer, own))]
    by = spi_of(active_key(ring), own)
    return IpsecState(
        frozenset(derive_association(key, *pair) for key in ring for pair in pairs),
        CATCH_ALL_POLICIES | {IpsecPolicy(outbound=True, peer=peer, spi=by) for peer in peers},
    )


def plan_changes(current: IpsecState, desired: IpsecState) -> Iterator[IpsecChange]:
    """Yield the changes from `current` to `desired`, ordered so that no packet is lost or sent in cleartext.

    The catch-all policies come first. An association is added before any policy uses it, and deleted only after none
    does.
    """
    existing = {association.name: association for association in current.associations}
    policies = current.policies
    yield from (
        IpsecChange(guard) for guard in (BLOCK_OUTBOUND, REQUIRE_INBOUND_ESP) if guard in desired.policies - policies
    )
    for association in _sort_associations(desired.associations):
        there = existing.get(association.name)
        if not association.matches(there):
            if there is not None:  # same SPI, but a stale key from an earlier cluster state
                yield IpsecChange(there, drop=True)
            yield IpsecChange(association)
    yield from (IpsecChange(policy) for policy in _sort_policies(desired.policies - policies - CATCH_ALL_POLICIES))
    names = {policy.name for policy in desired.policies}
    yield from (
        IpsecChange(policy, drop=True)
        for policy in _sort_policies(policies - CATCH_ALL_POLICIES)
        if policy.name not in names
    )
    held = {association.name for association in desired.associations}
    yield from (
        IpsecChange(association, drop=True)
        for association in _sort_associations(current.associations)
        if association.name not in held
    )
    yield from (
        IpsecChange(guard, drop=True)
        for guard in (REQUIRE_INBOUND_ESP, BLOCK_OUTBOUND)
        if guard in policies - desired.policies
    )


def _sort_associations(associations: Collection[IpsecSecurityAssociation]) -> list[IpsecSecurityAssociation]:
    return sorted(associations, key=lambda association: (association.receiver, association.spi))


def _sort_policies(policies: Collection[IpsecPolicy]) -> list[IpsecPolicy]:
    return sorted(policies, key=lambda policy: int(policy.peer or 0))
