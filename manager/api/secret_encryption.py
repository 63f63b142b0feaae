"""Encryption of secret payloads with a cluster key, so that stored rows do not expose them."""

from __future__ import annotations

from swarmpy.errors import Code, SwarmError
from swarmpy.ids import RandomBytes
from swarmpy.security import sealing


def seal(key: bytes, payload: str, data: bytes, random_bytes: RandomBytes) -> bytes:
    """Encrypt `data`, binding the ciphertext to the payload id."""
    return sealing.seal(key, payload, data, random_bytes)


def unseal(key: bytes, payload: str, sealed: bytes) -> bytes:
    """Decrypt a secret's data. Raises CORRUPT if it was encrypted with another key or for another payload."""
    data = sealing.unseal(key, payload, sealed)
    if data is None:
        raise SwarmError(Code.CORRUPT, f"cannot decrypt payload {payload}: recreate its secret")
    return data
