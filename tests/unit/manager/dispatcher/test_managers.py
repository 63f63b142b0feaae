"""Tests of node roles and manager addresses in sessions."""

from __future__ import annotations

from pathlib import Path

import msgspec

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node
from swarmpy.model.features import LAST_LEVEL, LEVEL
from swarmpy.model.states import NodeRole
from tests.support.clock import settle
from tests.support.dispatcher_harness import DispatcherHarness, run_dispatcher
from tests.support.store import put

MANAGER, WORKER = int(NodeRole.MANAGER), int(NodeRole.WORKER)


async def change_node(
    harness: DispatcherHarness, role: NodeRole, member: ManagerStatus | None, node_id: str = "n1"
) -> None:
    def change(tx: Transaction) -> None:
        node = tx.get(NODES, node_id)
        assert node is not None
        spec = msgspec.structs.replace(node.spec, role=role)
        tx.update(NODES, msgspec.structs.replace(node, spec=spec, manager=member))

    await harness.store.update(change)


def place(update: pb.NodeUpdate) -> tuple[int, int]:
    return int(update.role), update.member_id


async def test_node_receives_its_role_and_role_changes(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        await put(harness.store, CLUSTERS, Cluster(id="c", next_raft_id=3))
        async with harness.worker() as worker:
            first = await worker.next("node")
            assert (place(first), first.next_member_id) == ((WORKER, 0), 3)
            await change_node(harness, NodeRole.MANAGER, None)
            assert place(await worker.next("node")) == (MANAGER, 0)
            await change_node(harness, NodeRole.MANAGER, ManagerStatus(raft_id=3, addr="m3:2377"))
            assert place(await worker.next("node")) == (MANAGER, 3)
            await change_node(harness, NodeRole.WORKER, ManagerStatus(raft_id=3, addr="m3:2377"))
            await change_node(harness, NodeRole.WORKER, None)
            assert place(await worker.next("node")) == (WORKER, 0), "until it was let go it is a manager"


async def test_unrelated_changes_do_not_resend_the_role(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.next("node")
        await put(harness.store, NODES, msgspec.structs.replace(harness.node("n2"), message="it says something"))
        await worker.send(status=pb.StatusBatch(sequence=1))
        kinds = []
        while (message := await worker.read()).WhichOneof("message") != "status_ack":
            kinds.append(message.WhichOneof("message"))
        assert "node" not in kinds
        assert "managers" not in kinds


async def test_all_sessions_receive_the_manager_addresses(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker("n1") as one, harness.worker("n2") as other:
        for worker in (one, other):
            await worker.next("assignments")
        harness.managers.append("m2:2377")
        await put(harness.store, NODES, Node(id="m2", manager=ManagerStatus(raft_id=2, addr="m2:2377")))
        for worker in (one, other):
            assert list((await worker.next("managers")).managers) == ["127.0.0.1:2377", "m2:2377"]


async def test_hello_updates_a_managers_address(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        await change_node(
            harness, NodeRole.MANAGER, ManagerStatus(raft_id=2, addr="old:2377", feature_level=LAST_LEVEL)
        )
        async with harness.worker(manager_addr="new:9000", feature_level=LEVEL):
            assert harness.node().manager == ManagerStatus(raft_id=2, addr="new:9000", feature_level=LEVEL)
        async with harness.worker():
            assert harness.node().manager == ManagerStatus(raft_id=2, addr="new:9000", feature_level=LEVEL)
        await settle()


async def test_hello_cannot_make_a_node_a_manager(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(manager_addr="m1:2377", feature_level=LEVEL):
        assert harness.node().manager is None
