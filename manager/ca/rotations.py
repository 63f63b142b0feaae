"""The control loop that completes a root certificate or unlock key rotation once all nodes have switched."""

from __future__ import annotations

from typing import Final

import msgspec
import structlog

from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.cluster.cluster import Cluster, JoinTokens, NextRoot, RootCA
from swarmpy.model.cluster.rotation import all_locked_by, nodes_needing_certificate
from swarmpy.security.tokens import new_token
from swarmpy.security.unlock_key import unlock_key_id
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

log = structlog.get_logger()

BATCH_DELAY_S: Final = 0.1
"""Pause between checks, so that reports from many nodes are handled together."""
CHECK_INTERVAL_S: Final = 600.0
"""Interval for rechecking the wall clock, since the certificates of offline nodes expire without an event."""


class KeyRotationReconciler:
    """Completes a root CA or unlock key rotation once the last node has switched to the new one.

    Run it on the leader only.
    """

    def __init__(self, store: Store, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("rotations", self._store, self._follow, CLUSTERS, NODES)

    async def _follow(self, watch: Watch) -> None:
        while True:
            if self._completed_cluster(self._store.view()) is not None:
                await self._store.update(self._complete)
            await next_or_deadline(watch, self._clock, self._clock.monotonic() + CHECK_INTERVAL_S)
            await self._clock.sleep(BATCH_DELAY_S)
            watch.drain()

    def _complete(self, tx: Transaction) -> None:
        changed = self._completed_cluster(tx)
        if changed is not None:
            tx.update(CLUSTERS, changed)
            log.info("rotation_completed", root=changed.root_ca.digest, unlock_key=unlock_key_id(changed.unlock_key))

    def _completed_cluster(self, view: StoreView) -> Cluster | None:
        """Return the cluster row with its finished rotations completed; None if there is nothing to change."""
        before = cluster = find_cluster(view)
        if before is None or cluster is None:
            return None
        next_root = before.root_ca.next
        if next_root is not None and not nodes_needing_certificate(before.root_ca, view.all(NODES), self._clock.now()):
            cluster = self._activate_root(cluster, next_root)
        if before.former_unlock_keys and all_locked_by(unlock_key_id(before.unlock_key), view.all(NODES)):
            cluster = msgspec.structs.replace(cluster, former_unlock_keys=())
        return None if cluster is before else cluster

    def _activate_root(self, cluster: Cluster, root: NextRoot) -> Cluster:
        """Make `root` the trusted root CA, and generate new join tokens, since tokens contain the CA's digest."""
        root_ca = RootCA(
            cert_pem=root.cert_pem,
            key_pem=root.key_pem,
            digest=root.digest,
            cross_pem=root.cross_pem,
            rotations=cluster.root_ca.rotations,
        )
        tokens = JoinTokens(
            worker=new_token(root.digest, self._random_bytes), manager=new_token(root.digest, self._random_bytes)
        )
        return msgspec.structs.replace(cluster, root_ca=root_ca, join_tokens=tokens)
