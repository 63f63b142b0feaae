"""The grace period of a node whose swarmpyd restarts."""

from __future__ import annotations

from pathlib import Path

from scripts.cluster import until
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.manager.dispatcher.heartbeats import RESTART_GRACE_S, HeartbeatTracker
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import AbsenceCause
from swarmpy.model.states import NodeState
from tests.support.cluster import run_control_loops
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put


async def announce(harness) -> None:
    stub = dispatcher_pb2_grpc.DispatcherStub(harness.channel)
    await stub.AnnounceRestart(pb.AnnounceRestartRequest(), metadata=(("node", "n1"),))


async def test_grace_period_is_bounded(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(boot_id="1"):
        await announce(harness)
        await put(harness.store, CLUSTERS, Cluster(id="c", spec=ClusterSpec(heartbeat_period_s=0.5)))
        await harness.clock.advance(RESTART_GRACE_S - 1)
        assert harness.node().status_text == "Restarting"
        await harness.clock.advance(2)
        await until(lambda: harness.node().state is NodeState.DOWN)
        assert harness.node().message == "swarmpyd was stopped and has not returned"
        await announce(harness)
        assert harness.node().state is NodeState.DOWN


async def test_next_session_ends_the_grace_period(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        async with harness.worker(boot_id="1"):
            await announce(harness)
        async with harness.worker(boot_id="1"):
            assert (harness.node().state, harness.node().message) == (NodeState.READY, "")
        await harness.clock.advance(7)
        await until(lambda: harness.node().state is NodeState.DOWN)


async def test_grace_period_survives_a_leader_change(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leads=False) as harness:
        async with run_control_loops(harness.dispatcher), harness.worker(boot_id="1"):
            await announce(harness)
        async with run_control_loops(harness.dispatcher):
            await harness.clock.advance(RESTART_GRACE_S - 1)
            assert harness.node().is_restarting
            await harness.clock.advance(2)
            await until(lambda: harness.node().state is NodeState.DOWN)


def test_restarting_nodes_are_not_taken_for_a_partition() -> None:
    tracker = HeartbeatTracker()
    for node_id in "abcd":
        tracker.record(node_id, 0.0, 2.0)
    for node_id in "abc":
        tracker.expect_restart(node_id, 0.0, 2.0)
    assert tracker.pop_expired(6.0) == {"d": AbsenceCause.SILENT}
