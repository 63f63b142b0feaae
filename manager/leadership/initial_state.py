"""The first step of a leader's term: stores a new cluster's first rows, or raises the level of an old one."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, UPGRADES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level, find_cluster, get_cluster
from swarmpy.manager.store.watch import CompactedError
from swarmpy.model.cluster.seed import SEED_FILE, ClusterSeed
from swarmpy.model.cluster.upgrade import UpgradeState
from swarmpy.model.features import LAST_LEVEL
from swarmpy.security.sealing import unseal

log = structlog.get_logger()

_DIRECTORY_BACKUPS_LEVEL: Final = 13
"""Below this level, backups left out directories. Opening such state must not add them: only a deploy does."""


class ClusterInitializer:
    """Prepares the store for the control loops and the API, which need a cluster that is at least at `LAST_LEVEL`.

    A new cluster's first rows come from the seed file of `swarm init`, which is then deleted. State that an older
    release has left is raised to that level.

    Args:
        node_key: decrypts the file if the node was created locked; otherwise empty.
    """

    def __init__(self, store: Store, path: Path, node_key: bytes = b"") -> None:
        self._store, self._path, self._node_key = store, path, node_key

    async def run(self) -> None:
        """Store the seed's rows or raise the level, if either is needed.

        Raises:
            SwarmError: CORRUPT or NOT_FOUND, the store has no cluster and the seed file is damaged or missing.
        """
        if not self._store.view().all(CLUSTERS):
            seed = _read_seed(self._path, self._node_key)

            def change(tx: Transaction) -> None:
                if not tx.all(CLUSTERS):
                    tx.create(CLUSTERS, seed.cluster)
                    tx.create(NODES, seed.node)

            await self._store.update(change)
            log.info("cluster_created", cluster=seed.cluster.id)
        self._path.unlink(missing_ok=True)
        if has_old_level(self._store.view()):
            await self._store.update(_raise_old_level)
            log.info("feature_level_raised", level=LAST_LEVEL)


def has_old_level(view: StoreView) -> bool:
    """Return whether the cluster is below the lowest level that this release supports."""
    return cluster_level(view) < LAST_LEVEL


async def wait_for_supported_level(store: Store) -> None:
    """Wait until the store has a cluster that is at least at `LAST_LEVEL`."""
    while find_cluster(store.view()) is None or has_old_level(store.view()):
        with contextlib.suppress(CompactedError), store.watch(CLUSTERS) as watch:  # the loop reads the store again
            await watch.next()


def _raise_old_level(tx: Transaction) -> None:
    """Raise the level, whatever absent managers have reported, and end any upgrade between older releases.

    Such an upgrade, or its rollback, would switch nodes to a release that cannot run at this level.
    """
    cluster = get_cluster(tx)
    if cluster.feature_level < _DIRECTORY_BACKUPS_LEVEL:
        cluster = msgspec.structs.replace(cluster, finalized_revision=tx.revision)
    tx.update(CLUSTERS, msgspec.structs.replace(cluster, feature_level=LAST_LEVEL))
    for upgrade in [upgrade for upgrade in tx.all(UPGRADES) if not upgrade.has_ended or upgrade.not_restored]:
        is_complete = upgrade.state in (UpgradeState.UPGRADED, UpgradeState.FINALIZED)
        state = UpgradeState.FINALIZED if is_complete else UpgradeState.CANCELED
        tx.update(UPGRADES, msgspec.structs.replace(upgrade, state=state, has_ended=True))


def _read_seed(path: Path, node_key: bytes) -> ClusterSeed:
    try:
        data = path.read_bytes()
        plaintext = unseal(node_key, SEED_FILE, data) if node_key else data
        return msgspec.msgpack.decode(plaintext or b"", type=ClusterSeed)
    except FileNotFoundError as error:
        raise SwarmError(
            Code.NOT_FOUND, f"the store contains no cluster and {path} is missing: leave the swarm and init again"
        ) from error
    except msgspec.DecodeError as error:
        raise SwarmError(Code.CORRUPT, f"{path} is corrupt ({error}): leave the swarm and init again") from error
