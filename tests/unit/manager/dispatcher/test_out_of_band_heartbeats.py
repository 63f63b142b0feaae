"""Tests of out-of-band heartbeats and of the heartbeat period in large clusters."""

from __future__ import annotations

from pathlib import Path

import grpc.aio
import pytest

from scripts.cluster import until
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeState
from tests.support.cluster import run_control_loops
from tests.support.dispatcher_harness import ScriptedWorker, run_dispatcher
from tests.support.store import put


async def test_blocked_session_can_send_out_of_band_heartbeats(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        stub = dispatcher_pb2_grpc.DispatcherStub(harness.channel)
        async with harness.worker():
            for _ in range(5):
                await harness.clock.advance(4.0)
                await stub.Beat(pb.BeatRequest(), metadata=(("node", "n1"),))
            assert harness.node().state is NodeState.READY
        await until(lambda: harness.dispatcher.get_session("n1") is None)
        with pytest.raises(grpc.aio.AioRpcError, match="no session with this manager"):
            await stub.Beat(pb.BeatRequest(), metadata=(("node", "n1"),))


@pytest.mark.parametrize(
    ("nodes", "state", "period_s"),
    [
        (499, NodeState.READY, 2.0),
        (700, NodeState.READY, 3.0),
        (1249, NodeState.READY, 5.0),
        (1250, NodeState.DOWN, 2.0),
    ],
)
async def test_heartbeat_period_grows_with_the_cluster(
    tmp_path: Path, nodes: int, state: NodeState, period_s: float
) -> None:
    async with run_dispatcher(tmp_path, leads=False) as harness:
        rows = [Node(id=f"other{number}", state=state) for number in range(nodes)]
        for start in range(0, nodes, 200):
            await put(harness.store, NODES, *rows[start : start + 200])
        async with run_control_loops(harness.dispatcher):
            worker = ScriptedWorker(harness.session())
            await worker.hello(welcome=False)
            assert (await worker.next("welcome")).heartbeat_period_s == period_s
            worker.call.cancel()


async def test_older_sessions_get_the_longer_timeout_of_a_grown_cluster(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        for number in range(2500):
            later = WorkerSession(
                "s", f"later{number}", heartbeat_period_s=10, endpoints_revision=0, wants_endpoints=False
            )
            harness.dispatcher.record_heartbeat(later)
        await worker.sync(1)
        await harness.clock.advance(29.0)
        assert harness.node().state is NodeState.READY
