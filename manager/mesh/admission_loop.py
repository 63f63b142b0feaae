"""The leader's `mesh` loop, which stores what `admission.py` decides."""

from __future__ import annotations

from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.manager.mesh.admission import Admissions, plan_admissions
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster, get_cluster
from swarmpy.manager.store.watch import Watch, keep_watching

_log: Final = structlog.get_logger()

BATCH_SIZE: Final = 50
"""How many nodes are written in one transaction."""


class MeshAdmitter:
    """Accepts the keys that nodes report, and assigns their addresses."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def run(self) -> None:
        await keep_watching("mesh", self._store, self._follow, CLUSTERS, NODES)

    async def _follow(self, watch: Watch) -> None:
        while True:
            watch.drain()
            if not _plan(self._store.view()).nodes:
                await watch.next()
                continue
            for node_id, address, problem in await self._store.update(_admit):
                _log.info("mesh_node_updated", node=node_id, address=address, problem=problem)


def _plan(view: StoreView) -> Admissions:
    cluster = find_cluster(view)
    # Without a mesh, nodes can have mesh settings only because a conversion was just canceled. Clear them.
    if cluster is None or cluster.spec.mesh is None:
        return Admissions([replace(node, mesh=None) for node in view.all(NODES) if node.mesh][:BATCH_SIZE], "")
    return plan_admissions(cluster.spec.mesh, cluster.mesh_status, view.all(NODES), BATCH_SIZE)


def _admit(tx: Transaction) -> list[tuple[str, str, str]]:
    nodes, last_address = _plan(tx)
    for node in nodes:
        tx.update(NODES, node)
    cluster = get_cluster(tx)
    if last_address != cluster.mesh_status.last_address:
        tx.update(CLUSTERS, replace(cluster, mesh_status=replace(cluster.mesh_status, last_address=last_address)))
    return [(node.id, node.mesh.address, node.mesh.problem) for node in nodes if node.mesh]
