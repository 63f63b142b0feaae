"""Guard that stops a manager whose release is too old to read what the other managers write."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.view import find_cluster
from swarmpy.manager.store.watch import Watch, keep_watching


class FeatureLevelGuard:
    """Fails once the cluster's feature level is above this release's."""

    def __init__(self, store: Store, feature_level: int) -> None:
        self._store, self._feature_level = store, feature_level

    async def run(self) -> None:
        """Watch the cluster's level until cancelled.

        Raises:
            SwarmError: FAILED_PRECONDITION, this release is too old.
        """
        await keep_watching("feature level", self._store, self._follow, CLUSTERS)

    async def _follow(self, watch: Watch) -> None:
        while True:
            self._check()
            await watch.next()

    def _check(self) -> None:
        cluster = find_cluster(self._store.view())
        if cluster is not None and cluster.feature_level > self._feature_level:
            raise precondition(
                f"this manager's release has feature level {self._feature_level}, the cluster is at "
                f"{cluster.feature_level}: install a newer release of swarmpy on this node"
            )
