"""The cluster's data key, which encrypts secrets, alert URLs and certificate keys inside their rows."""

from __future__ import annotations

import msgspec

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.security.sealing import KEY_BYTES
from swarmpy.util.ids import RandomBytes


def ensure_data_key(tx: Transaction, random_bytes: RandomBytes) -> bytes:
    """Return the data key, creating it in this transaction on first use."""
    cluster = get_cluster(tx)
    if not cluster.data_key:
        cluster = tx.update(CLUSTERS, msgspec.structs.replace(cluster, data_key=random_bytes(KEY_BYTES)))
    return cluster.data_key
