"""Autolock: encrypts this manager's on-disk keys when the cluster is locked, and waits for unlocking at startup.

The worker process generates the node key, and swarmpyd keeps it in memory. See `swarmpy.security.node_key`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import locked
from swarmpy.manager.raft.log.key_file import seal_key
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.view import find_cluster
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.security import node_key
from swarmpy.security.identity import Identity, decrypt_identity
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

log = structlog.get_logger()

POLL_INTERVAL_S: Final = 0.25


async def wait_until_unlocked(state_dir: Path, identity: Identity, clock: Clock) -> tuple[Identity, bytes]:
    """Wait until the node is unlocked; return the decrypted identity and the node key."""
    is_logged = False
    while identity.is_locked:
        key = await node_key.find(state_dir, identity.node_id)
        decrypted = decrypt_identity(identity, key)
        if not decrypted.is_locked:
            return decrypted, key
        if not is_logged:
            log.warning("manager_locked", reason=locked().message)
            is_logged = True
        await clock.sleep(POLL_INTERVAL_S)
    return identity, b""


class AutolockKeyEncryptor:
    """Encrypts the Raft log's key with the node key once the cluster has autolock enabled.

    Args:
        key_path: the file that holds the log's key.
        key: the node key, if this manager started with one.
    """

    def __init__(
        self,
        store: Store,
        state_dir: Path,
        node_id: str,
        key_path: Path,
        key: bytes,
        clock: Clock,
        random_bytes: RandomBytes,
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._state_dir, self._node_id, self._key_path = state_dir, node_id, key_path
        self.node_key = key

    async def run(self) -> None:
        """Watch the cluster's autolock setting until cancelled."""
        await keep_watching("autolock", self._store, self._follow, CLUSTERS)

    async def _follow(self, watch: Watch) -> None:
        while True:
            if await self._sync_log_key():
                await watch.next()
            else:
                await self._clock.sleep(POLL_INTERVAL_S)  # the worker is about to generate the node key

    async def _sync_log_key(self) -> bool:
        if not self.node_key:
            cluster = find_cluster(self._store.view())
            if cluster is None or not cluster.unlock_key:
                return True
            self.node_key = await node_key.find(self._state_dir, self._node_id)
        if not self.node_key:
            return False
        if seal_key(self._key_path, self._random_bytes, self.node_key):
            log.info("log_key_sealed")
        return True
