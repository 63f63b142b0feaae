"""Authenticated encryption of small values: AES-256-GCM, with a random nonce prepended to the ciphertext."""

from __future__ import annotations

from typing import Final

from swarmpy.util.ids import RandomBytes

KEY_BYTES: Final = 32
_NONCE_BYTES: Final = 12


def seal(key: bytes, purpose: str, data: bytes, random_bytes: RandomBytes) -> bytes:
    """Encrypt `data`. `purpose` is the associated data, so decryption requires the same key and purpose."""
    # Imported lazily: a worker needs the library only on a locked node.
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    nonce = random_bytes(_NONCE_BYTES)
    return nonce + AESGCM(key).encrypt(nonce, data, purpose.encode())


def unseal(key: bytes, purpose: str, sealed: bytes) -> bytes | None:
    """Decrypt the result of `seal`; return None if the key or purpose is wrong or the data is corrupt."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    try:
        return AESGCM(key).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], purpose.encode())
    except (InvalidTag, ValueError):
        return None
