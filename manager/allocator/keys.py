"""The control loop that generates and rotates the keys of encrypted networks."""

from __future__ import annotations

from typing import Final

import msgspec
import structlog

from swarmpy.manager.policy.network_requirements import encrypted_networks
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NETWORKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.networking.network_keys import rotate_if_due
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

CHECK_INTERVAL_S: Final = 600.0
"""Interval for rechecking the wall clock, which may have jumped."""

_log = structlog.get_logger()


class NetworkKeyRotator:
    """Rotates the network key ring when it is due. Run it on the leader only."""

    def __init__(self, store: Store, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("network keys", self._store, self._watch_networks, NETWORKS)

    async def _watch_networks(self, watch: Watch) -> None:
        while True:
            if self._pending_rotation(self._store.view()) is not None and (
                newest := await self._store.update(self._rotate)
            ):
                _log.info("network_keys_rotated", newest=newest)
            await next_or_deadline(watch, self._clock, self._clock.monotonic() + CHECK_INTERVAL_S)

    def _rotate(self, tx: Transaction) -> int:
        """Store the next key ring if it is due; return the newest key's number, or 0 if nothing changed."""
        changed = self._pending_rotation(tx)
        return tx.update(CLUSTERS, changed).network_keys[-1].number if changed is not None else 0

    def _pending_rotation(self, view: StoreView) -> Cluster | None:
        """Return the cluster row with the next key ring; None if no change is due."""
        cluster = find_cluster(view)
        if cluster is None or not encrypted_networks(view):
            return None
        ring = rotate_if_due(cluster.network_keys, self._clock.now(), self._random_bytes)
        return None if ring is None else msgspec.structs.replace(cluster, network_keys=ring)
