"""Encryption of certificate and issuer keys with the key that protects secrets."""

from __future__ import annotations

from swarmpy.ids import RandomBytes
from swarmpy.manager.policy.routes import find_secret
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.security import sealing


def seal_key(tx: Transaction, row_id: str, key_pem: bytes, random_bytes: RandomBytes) -> bytes:
    """Encrypt a key for one row."""
    return sealing.seal(ensure_data_key(tx, random_bytes), _purpose(row_id), key_pem, random_bytes)


def unseal_key(view: StoreView, row_id: str, sealed: bytes) -> bytes:
    """Return a row's key, or no bytes if it cannot be decrypted."""
    return _unseal(view, _purpose(row_id), sealed)


def read_secret(view: StoreView, name: str) -> bytes:
    """Return the newest data of a secret, or no bytes if it does not exist or cannot be decrypted."""
    secret = find_secret(view, name)
    return b"" if secret is None else _unseal(view, secret.payload, secret.spec.data)


def _unseal(view: StoreView, purpose: str, sealed: bytes) -> bytes:
    cluster = get_cluster(view)
    return sealing.unseal(cluster.data_key, purpose, sealed) or b""


def _purpose(row_id: str) -> str:
    return f"certificate/{row_id}"
