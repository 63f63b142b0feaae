"""A host's certificate row: the writes to it, and the encryption of its key with the key that protects secrets.

A failure never changes the current certificate.
"""

from __future__ import annotations

from typing import Any

import msgspec

from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.schedule import MAX_RETRY_AFTER_S, is_order_stuck, retry_delay_s
from swarmpy.manager.policy.routes import find_secret
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.tables import CERTIFICATES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.networking.certificate import Certificate, IssuanceFailure
from swarmpy.security import sealing
from swarmpy.security.server_certificates import ServerCertificate
from swarmpy.util.ids import RandomBytes


def update_row(tx: Transaction, host: str, **fields: Any) -> None:
    """Set fields of a host's row, creating it if necessary."""
    row = tx.get(CERTIFICATES, host)
    if row is None:
        tx.create(CERTIFICATES, Certificate(id=host, **fields))
    else:
        tx.update(CERTIFICATES, msgspec.structs.replace(row, **fields))


def store_certificate(
    tx: Transaction, host: str, source: str, issued: ServerCertificate, renew_at: float, random_bytes: RandomBytes
) -> None:
    row = tx.get(CERTIFICATES, host) or Certificate(id=host)
    update_row(
        tx,
        host,
        source=source,
        chain_pem=issued.chain_pem,
        sealed_key=seal_key(tx, host, issued.key_pem, random_bytes),
        issuer=issued.issuer,
        expires_at=issued.expires_at,
        renew_at=renew_at,
        order=None,
        failure=None,
        renewals_completed=row.renewals_started,
    )


def start_requested_renewal(tx: Transaction, host: str) -> None:
    """Make a renewal due at once, with a new order and key. The last failure is kept, so its alert stays open."""
    if (row := tx.get(CERTIFICATES, host)) is not None:
        failure = row.failure and msgspec.structs.replace(row.failure, retry_at=0.0)
        update_row(tx, host, renewals_started=row.renewals_requested, order=None, failure=failure)


def store_failure(tx: Transaction, host: str, source: str, error: IssuanceError, settings: str, now: float) -> None:
    """Record a failed attempt to get a certificate, and when to retry.

    `settings` is a digest of the settings that the attempt used.
    """
    row = tx.get(CERTIFICATES, host) or Certificate(id=host)
    failure = next_failure(row.failure, source, error, settings, now)
    ends_order = error.ends_order or (row.order is not None and is_order_stuck(row.order, failure, now))
    update_row(tx, host, failure=failure, order=None if ends_order else row.order)


def last_failure(view: StoreView, host: str, source: str, settings: str) -> IssuanceFailure | None:
    """Return a host's last failure; None if the certificate's source or the settings changed after that failure."""
    row = view.get(CERTIFICATES, host)
    failure = None if row is None else row.failure
    return failure if failure and failure.source == source and failure.settings in ("", settings) else None


def next_failure(
    last: IssuanceFailure | None, source: str, error: IssuanceError, settings: str, now: float
) -> IssuanceFailure:
    """Return the record of a failure that follows `last`, with its back-off."""
    last = last if last is not None and last.source == source else None
    count = last.count + 1 if last is not None and last.settings in ("", settings) else 1
    delay_s = max(retry_delay_s(count, is_transient=error.is_transient), min(error.retry_after_s, MAX_RETRY_AFTER_S))
    return IssuanceFailure(
        source=source,
        problem=error.problem,
        fix=error.fix,
        count=count,
        since=now if last is None else last.since,
        retry_at=now + delay_s,
        settings="" if error.retry_after_s else settings,
    )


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
