"""Tests of root certificate and unlock key updates in sessions."""

from __future__ import annotations

from pathlib import Path

import msgspec

from scripts.cluster import until
from swarmpy.api.v1 import types_pb2
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.cluster import Cluster, NextRoot, RootCA
from swarmpy.model.cluster.node import ManagerStatus, NodeSecurity
from tests.support.dispatcher_harness import DispatcherHarness, run_dispatcher

OLD = RootCA(digest="old")


async def change_cluster(
    harness: DispatcherHarness, root_ca: RootCA, unlock_key: str = "", feature_level: int = 6
) -> None:
    def write(tx: Transaction) -> None:
        fields = {"root_ca": root_ca, "unlock_key": unlock_key, "feature_level": feature_level}
        for row in list(tx.all(CLUSTERS)):
            tx.update(CLUSTERS, msgspec.structs.replace(row, **fields))
            return
        tx.create(CLUSTERS, msgspec.structs.replace(Cluster(id="c"), **fields))

    await harness.store.update(write)


async def test_all_nodes_get_the_root_and_only_managers_the_unlock_key(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        await change_cluster(harness, OLD, "SWMKEY-1-x")
        manager = msgspec.structs.replace(harness.node("n2"), manager=ManagerStatus(raft_id=1, addr="m:1"))
        await harness.store.update(lambda tx: tx.update(NODES, manager))
        async with harness.worker("n1") as worker, harness.worker("n2") as other:
            told = await worker.next("security")
            assert (told.issuer, told.trusted, told.unlock_key) == ("old", "old", "")
            assert (await other.next("security")).unlock_key == "SWMKEY-1-x"
            await change_cluster(harness, msgspec.structs.replace(OLD, next=NextRoot(digest="new")), "SWMKEY-1-x")
            told = await worker.next("security")
            assert (told.issuer, told.trusted) == ("new", "old")
            await worker.send(security=types_pb2.NodeSecurity(issuer="new", trusted="old", expires_at=7.0))
            await until(lambda: harness.node("n1").security is not None)
            assert harness.node("n1").security == NodeSecurity(issuer="new", trusted="old", expires_at=7.0)
