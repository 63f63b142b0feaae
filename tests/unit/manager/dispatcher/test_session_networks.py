"""Tests of the networks and network keys that are sent to workers."""

from __future__ import annotations

from pathlib import Path

import msgspec

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.store.tables import ATTACHMENTS, CLUSTERS, NETWORKS, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkRow, NetworkSpec
from swarmpy.model.networking.network_keys import KeyRing, NetworkKey
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.states import TaskState
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.network_rows import to_network_row
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import from_proto
from swarmpy.worker.assignments import AssignmentReferences, TaskNetworkAttachment, diff, resolve
from swarmpy.worker.session.messages import batch_from_proto, ring_from_proto
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put


async def test_networks_are_sent_before_their_first_task(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        assert not (await worker.next("assignments")).networks
        spec = NetworkSpec(name="front", internal=True, options={"mtu": "1400"})
        network = Network(id="front1", spec=spec, subnet="10.0.0.0/24", gateway="10.0.0.1", vni=4097)
        await put(harness.store, NETWORKS, network)
        for slot in (2, 3):
            address = NetworkAddress(network_id="front1", address=f"10.0.0.{slot}")
            task = Task(
                id=f"t{slot}",
                service_id="s",
                spec_version=1,
                slot=slot,
                node_id="n1",
                state=TaskState.ASSIGNED,
                networks=(address,),
            )
            await put(harness.store, TASKS, task)
            batch = await worker.next("assignments")
            assert [(a.network_id, a.address) for a in batch.tasks[0].networks] == [("front1", f"10.0.0.{slot}")]
            if slot == 2:
                (row,) = batch.networks
                assert from_proto(row, NetworkRow) == to_network_row(network)
                assert (row.mtu, row.internal, row.local, row.vni) == (1400, True, False, 4097)
            else:
                assert not batch.networks, "each is told once"
        await harness.store.update(lambda tx: tx.delete(NETWORKS, "front1"))
        batch = await worker.next("assignments")
        assert (list(batch.removed_networks), list(batch.tasks)) == (["front1"], [])


async def test_worker_handles_tasks_whose_network_was_removed(tmp_path: Path) -> None:
    front = Network(id="front1", spec=NetworkSpec(name="front"), subnet="10.0.0.0/24")
    address = NetworkAddress(network_id="front1", address="10.0.0.2")

    def join(task: Task) -> Task:
        return msgspec.structs.replace(task, state=TaskState.RUNNING, networks=(address,))

    def shut_down(task: Task) -> Task:
        return msgspec.structs.replace(task, desired_state=TaskState.SHUTDOWN)

    async with run_dispatcher(tmp_path) as harness:
        await put(harness.store, NETWORKS, front)
        await harness.change_task("t1", join)
        async with harness.worker() as worker:
            (held,), known = resolve(batch_from_proto(await worker.next("assignments")), AssignmentReferences())
            assert held.networks == (TaskNetworkAttachment(to_network_row(front), "10.0.0.2"),)
            await harness.store.update(lambda tx: tx.delete(NETWORKS, "front1"))
            _, known = resolve(batch_from_proto(await worker.next("assignments")), known)
            await harness.change_task("t1", shut_down)
            batch = batch_from_proto(await worker.next("assignments"))
            tasks, _ = resolve(batch, known)
            (told,) = diff({held.id: held}, batch, tasks).put
            assert (told.must_stop, told.networks) == (True, held.networks), "it keeps what it has until it has stopped"
        async with harness.worker() as worker:
            message = await worker.next("assignments")
            assert [(task.id, list(task.networks)) for task in message.tasks] == [("t1", [])]
            (task,), _ = resolve(batch_from_proto(message), AssignmentReferences())
            assert task.must_stop


async def test_keys_are_sent_only_to_nodes_on_encrypted_networks(tmp_path: Path) -> None:
    ring = (NetworkKey(1, b"a"), NetworkKey(2, b"b"), NetworkKey(3, b"c"))
    later = (*ring[1:], NetworkKey(4, b"d"))
    address = NetworkAddress(network_id="hidden1", address="10.0.0.2")
    async with run_dispatcher(tmp_path) as harness:
        await put(harness.store, CLUSTERS, Cluster(id="c", network_keys=ring))
        spec = NetworkSpec(name="hidden", options={"encrypted": ""})
        await put(harness.store, NETWORKS, Network(id="hidden1", spec=spec))
        async with harness.worker("n1") as one, harness.worker("n2") as other:
            await one.next("node")
            await harness.change_task("t1", lambda task: msgspec.structs.replace(task, networks=(address,)))
            task = Task(id="t9", service_id="s", spec_version=1, slot=9, node_id="n1", state=TaskState.ASSIGNED)
            await put(harness.store, TASKS, msgspec.structs.replace(task, networks=(address,)))
            assert ring_from_proto(await one.next("network_keys")) == ring
            await harness.store.update(lambda tx: set_keys(tx, later))
            assert ring_from_proto(await one.next("network_keys")) == later
            await other.send(status=pb.StatusBatch(sequence=1))
            kinds = []
            while (message := await other.read()).WhichOneof("message") != "status_ack":
                kinds.append(message.WhichOneof("message"))
            assert "network_keys" not in kinds
            container = ContainerAttachment(id="c1", node_id="n2", networks=(NetworkAttachment(target="hidden1"),))
            await put(harness.store, ATTACHMENTS, container)
            assert ring_from_proto(await other.next("network_keys")) == later


def set_keys(tx: Transaction, ring: KeyRing) -> None:
    (cluster,) = tx.all(CLUSTERS)
    tx.update(CLUSTERS, msgspec.structs.replace(cluster, network_keys=ring))
