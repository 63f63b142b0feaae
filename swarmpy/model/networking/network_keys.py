"""Key rotation for encrypted overlay networks.

The key ring holds three keys, oldest first. Nodes decrypt with all three and encrypt with the second. A rotation
appends a new key and drops the first. Nodes that are one rotation apart can therefore still communicate, and rotation
needs no coordination.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from swarmpy.model.base import Model

SECRET_BYTES: Final = 32
ROTATION_INTERVAL_S: Final = 12 * 3600.0
"""The rotation interval. A node that is two rotations behind can no longer communicate."""
_RING_SIZE: Final = 3
_ACTIVE_KEY_INDEX: Final = 1


class NetworkKey(Model, frozen=True):
    """A cluster-wide key from which a key for each pair of nodes is derived. Numbers are consecutive."""

    number: int
    secret: bytes
    made_at: float = 0.0

    def __repr__(self) -> str:
        return f"NetworkKey(number={self.number})"  # keep the secret out of logs and errors


KeyRing = tuple[NetworkKey, ...]


def active_key(ring: KeyRing) -> NetworkKey:
    """Return the key that currently encrypts outgoing packets."""
    return ring[_ACTIVE_KEY_INDEX]


def rotate_if_due(ring: KeyRing, now_s: float, random_bytes: Callable[[int], bytes]) -> KeyRing | None:
    """Return the rotated key ring, or None if no rotation is due.

    A small backward clock jump, as after a leader change, does not trigger a rotation.
    """
    if ring and abs(now_s - ring[-1].made_at) < ROTATION_INTERVAL_S:
        return None
    kept = ring[1:]
    first = ring[-1].number + 1 if ring else 1
    new_keys = (NetworkKey(first + n, random_bytes(SECRET_BYTES), now_s) for n in range(_RING_SIZE - len(kept)))
    return (*kept, *new_keys)
