"""Encryption of receivers' URLs with the key that protects secrets."""

from __future__ import annotations

from swarmpy.ids import RandomBytes
from swarmpy.manager.alerts.webhook import WebhookDeliveryError
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.alerts import AlertReceiver
from swarmpy.model.cluster import Cluster
from swarmpy.security import sealing


def seal_url(tx: Transaction, receiver_id: str, url: str, random_bytes: RandomBytes) -> bytes:
    """Encrypt a URL for one receiver."""
    return sealing.seal(ensure_data_key(tx, random_bytes), _purpose(receiver_id), url.encode(), random_bytes)


def unseal_url(cluster: Cluster, receiver: AlertReceiver) -> str:
    """Return a receiver's URL. Raises WebhookDeliveryError if it cannot be decrypted."""
    url = sealing.unseal(cluster.data_key, _purpose(receiver.id), receiver.sealed_url)
    if url is None:
        raise WebhookDeliveryError("the stored URL cannot be decrypted; remove the receiver and add it again")
    return url.decode()


def _purpose(receiver_id: str) -> str:
    return f"alert-receiver/{receiver_id}"
