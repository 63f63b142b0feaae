"""Tests of throttling a new leader's control loops while nodes reconnect."""

from __future__ import annotations

import asyncio
from pathlib import Path

from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.dispatcher.reconnects import IDLE_TIMEOUT_S, MAX_UNTHROTTLED_NODES, ReconnectTracker
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Capability
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, node, random_source, run_control_loops, service_spec
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put, running_store
from tests.unit.manager.scheduler.test_placement import make_node


def called(clock: FakeClock, nodes: int) -> ReconnectTracker:
    roll_call = ReconnectTracker(clock)
    roll_call.expect(f"n{number}" for number in range(nodes))
    return roll_call


async def holds_up(roll_call: ReconnectTracker) -> bool:
    waiting = asyncio.create_task(roll_call.throttle())
    await settle()
    return waiting.cancel()


async def test_loops_pause_from_the_first_reconnect_until_few_nodes_are_missing() -> None:
    roll_call = called(FakeClock(), MAX_UNTHROTTLED_NODES + 3)
    assert not await holds_up(roll_call), "the nodes may not know yet that their leader is gone"
    roll_call.record_connect("n0")
    roll_call.forget("n1")
    assert await holds_up(roll_call)
    roll_call.record_connect("n2")
    assert not await holds_up(roll_call)


async def test_absent_and_flapping_nodes_do_not_pause_the_loops() -> None:
    clock = FakeClock()
    roll_call = called(clock, 10 * MAX_UNTHROTTLED_NODES)
    roll_call.record_connect("n0")
    await clock.advance(IDLE_TIMEOUT_S)
    roll_call.record_connect("n0")
    roll_call.record_connect("new")
    assert not await holds_up(roll_call)


async def test_new_leader_expects_only_live_nodes(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leads=False) as harness:
        await put(harness.store, NODES, *(node(f"w{number}") for number in range(MAX_UNTHROTTLED_NODES + 2)))
        async with run_control_loops(harness.dispatcher), harness.worker("w0"):
            assert await holds_up(harness.dispatcher.reconnects)
            async with harness.worker("w1"):
                assert not await holds_up(harness.dispatcher.reconnects), "n1 and n2 are DOWN"


async def test_throttle_delays_task_creation_and_scheduling() -> None:
    to_make, to_place = asyncio.Event(), asyncio.Event()

    async def until_to_make() -> None:
        await to_make.wait()

    async def until_to_place() -> None:
        await to_place.wait()

    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await put(store, NODES, make_node("gone", capabilities=tuple(Capability)))
        await cluster.create_service(service_spec(replicas=2))
        orchestrator = Orchestrator(store, clock=cluster.clock, random_bytes=random_source(), throttle=until_to_make)
        async with run_control_loops(
            orchestrator, Allocator(store, cluster.clock), Scheduler(store, cluster.clock, until_to_place)
        ):
            await settle()
            assert not cluster.tasks("web")
            to_make.set()
            await settle()
            assert [task.node_id for task in cluster.tasks("web")] == ["", ""]
            await put(store, NODES, make_node("new", capabilities=tuple(Capability)))
            await cluster.remove_node("gone")
            to_place.set()
            await settle()
            assert [task.node_id for task in cluster.tasks("web")] == ["new", "new"]
