"""API operations on the mesh: preview, start or decline a conversion. The leader's mesh loops do the rest."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.manager.mesh import requests
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.networking.mesh import MeshImpact, MeshSpec
from swarmpy.util.clock import Clock


class MeshApi:
    def __init__(self, store: ApiStore, clock: Clock) -> None:
        self._store, self._clock = store, clock

    def impact(self, spec: MeshSpec, *, force: bool) -> MeshImpact:
        """Return what switching the cluster to the mesh would interrupt. Raises the same errors as `convert`."""
        view = self._store.view()
        return requests.impact(view, requests.converting(view, spec, self._clock.now(), force=force))

    async def convert(self, spec: MeshSpec, request_id: str, *, force: bool) -> None:
        await self._update(lambda view: requests.converting(view, spec, self._clock.now(), force=force), request_id)

    async def decline(self, request_id: str) -> None:
        await self._update(requests.declined, request_id)

    async def _update(self, decide: Callable[[StoreView], Cluster], request_id: str) -> None:
        def change(tx: Transaction) -> None:
            cluster = decide(tx)
            if cluster != get_cluster(tx):
                tx.update(CLUSTERS, replace(cluster, updated_at=self._clock.now()))

        await self._store.update(change, request_id=request_id)
