"""API operations on the mesh: preview and start a conversion. The leader's `mesh conversion` loop does the rest."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.mesh import requests
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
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
        def change(tx: Transaction) -> None:
            cluster = requests.converting(tx, spec, self._clock.now(), force=force)
            if cluster != get_cluster(tx):
                tx.update(CLUSTERS, replace(cluster, updated_at=self._clock.now()))

        await self._store.update(change, request_id=request_id)
