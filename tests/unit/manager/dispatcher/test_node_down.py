"""Tests of marking nodes DOWN after missed heartbeats."""

from __future__ import annotations

from pathlib import Path

from scripts.cluster import until
from swarmpy.errors import Code
from swarmpy.manager.store.tables import CLUSTERS, NODES, TASKS
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.states import NodeState, TaskState
from tests.support.dispatcher_harness import ScriptedWorker, report, run_dispatcher
from tests.support.store import put


async def test_three_missed_heartbeats_mark_a_node_down_and_end_its_session(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.sync(1)
        await harness.clock.advance(5.5)
        assert harness.node().state is NodeState.READY
        await worker.sync(2)
        await harness.clock.advance(5.5)
        assert harness.node().state is NodeState.READY, "every message is a beat"
        await harness.clock.advance(1.0)
        await until(lambda: harness.node().state is NodeState.DOWN)
        assert harness.node().message == "missed 3 consecutive heartbeats"
        assert (await worker.wait_for_end()).code is Code.UNAVAILABLE
        async with harness.worker():
            assert harness.node().state is NodeState.READY


async def test_changing_the_heartbeat_period_restarts_sessions(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.sync(1)
        await put(
            harness.store, CLUSTERS, Cluster(id="c", spec=ClusterSpec(heartbeat_period_s=0.5, data_path_port=7789))
        )
        assert "heartbeat" in (await worker.wait_for_end()).message
        await harness.clock.advance(2.5)
        assert harness.node().state is NodeState.READY, "it has the time to connect again"
        call = harness.session()
        newer = ScriptedWorker(call)
        await newer.hello(welcome=False)
        welcome = await newer.next("welcome")
        assert (welcome.heartbeat_period_s, welcome.data_path_port) == (0.5, 7789)
        await harness.clock.advance(2.0)
        await until(lambda: harness.node().state is NodeState.DOWN)
        call.cancel()


async def test_new_heartbeat_period_applies_to_reconnecting_nodes(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        async with harness.worker() as worker:
            await worker.sync(1)
        await until(lambda: not harness.dispatcher.get_session("n1"))
        await put(harness.store, CLUSTERS, Cluster(id="c", spec=ClusterSpec(heartbeat_period_s=0.5)))
        await harness.clock.advance(2.5)
        assert harness.node().state is NodeState.READY, "it has the time to connect again"
        await harness.clock.advance(1.0)
        await until(lambda: harness.node().state is NodeState.DOWN)


async def test_node_that_reconnects_while_being_marked_down_stays_ready(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(applied=1) as worker:
        await worker.sync(1)
        harness.log.hold = True
        await harness.clock.advance(6.5)
        await until(lambda: harness.log.in_flight)
        call = harness.session()
        newer = ScriptedWorker(call)
        await newer.hello(applied=1, welcome=False)
        await until(lambda: harness.dispatcher.get_session("n1"))
        harness.log.release()
        assert (await newer.read()).WhichOneof("message") == "welcome"
        await newer.sync(1)
        assert harness.node().state is NodeState.READY
        assert harness.dispatcher.watermark.min_revision(99) == 1, "its data plane still counts"
        call.cancel()


async def test_statuses_of_a_returning_node_are_stored_before_it_counts_as_up(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        with harness.store.watch(NODES, TASKS) as watch:
            async with harness.worker(reports=[report("t1", TaskState.FAILED)]):
                assert [bool(commit.changes_to(TASKS)) for commit in watch.drain()] == [True, False]
