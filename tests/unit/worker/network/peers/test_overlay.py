"""The choice of overlay paths to test, and the verdicts on them."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import Backend, EndpointsUpdate, Neighbour
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.model.networking.ping import OverlayKind
from swarmpy.worker.machine.tcp_probes import SERIES_PROBES
from swarmpy.worker.network.peers.overlay import (
    PATHS_AT_ONCE,
    TEST_INTERVAL_S,
    OverlayMonitor,
    OverlayPath,
    OverlayProber,
    ProbeTarget,
    find_targets,
)
from swarmpy.worker.network.view import NetworkView
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig
from tests.support.clock import FakeClock
from tests.support.peer_monitor import MANY, OWN, B, C, running

FRONT = NetworkRow("front", subnet="10.1.0.0/24")
TO_B, TO_C = (OverlayPath(node.node_id, node.address, OverlayKind.PLAIN) for node in (B, C))


def view_of_front() -> NetworkView:
    """Return the view of a network with running tasks here and on B, and one on C that has not started."""
    rows = tuple(
        Neighbour(f"t{slot}", "web", slot, node.node_id, node.address, (NetworkAddress("front", f"10.1.0.{slot}"),))
        for slot, node in enumerate((OWN, B, C), 1)
    )
    backends = tuple(Backend(row.task_id, "web", row.slot, row.node_id, row.node_addr) for row in rows[:2])
    view = NetworkView(OWN.address)
    view.apply(EndpointsUpdate(1, complete=True, backends=backends, networks=(FRONT,), neighbours=rows))
    return view


def task_on(network: NetworkRow) -> list[TaskNetworkConfig]:
    return [TaskNetworkConfig("t1", (NetworkLink(network, "10.1.0.1", "eth0"),))]


def test_only_running_tasks_of_other_nodes_on_a_shared_overlay_are_probed():
    view, targets = view_of_front(), [ProbeTarget("10.1.0.2", [("t1", "10.1.0.1")])]
    assert find_targets(view, task_on(FRONT)) == {TO_B: targets}
    encrypted = TO_B._replace(kind=OverlayKind.ENCRYPTED)
    assert find_targets(view, task_on(replace(FRONT, encrypted=True))) == {encrypted: targets}
    for network in (replace(FRONT, local=True), replace(FRONT, macvlan_mode="bridge"), replace(FRONT, id="back")):
        assert find_targets(view, task_on(network)) == {}
    assert find_targets(view, []) == {}


async def test_path_is_not_blocked_if_the_tasks_at_either_end_are_gone(tmp_path):
    view = view_of_front()
    prober = OverlayProber(lambda: view, lambda: task_on(FRONT), tmp_path.joinpath, FakeClock(), random.Random(1))
    assert list(prober.paths()) == [TO_B]
    assert await prober.test(TO_B) is None, "the task here has no namespace"
    assert await prober.blocked_kinds(B.address) == ()
    view.apply(EndpointsUpdate(2, removed_backends=("t2",)))
    assert not prober.paths()
    assert await prober.test(TO_B) is None


class FakeTester:
    def __init__(self, results):
        self.results, self.tests, self.changes = results, [], []

    def paths(self):
        return self.results

    async def test(self, path, probes):
        self.tests.append((path, probes))
        return self.results[path]


@asynccontextmanager
async def monitored(directory, results):
    tester = FakeTester(results)
    async with running(directory) as rig, asyncio.TaskGroup() as group:
        task = group.create_task(OverlayMonitor(tester, rig.monitor, rig.clock, tester.changes.append).run())
        yield rig, tester
        task.cancel()


async def test_path_is_blocked_until_it_works_or_is_no_longer_used(tmp_path):
    async with monitored(tmp_path, {TO_B: True, TO_C: None}) as (rig, tester):
        for results, changes in (
            ({TO_B: True, TO_C: None}, []),
            ({TO_B: False, TO_C: True}, [{"b"}]),
            ({TO_B: None, TO_C: False}, [{"b", "c"}]),
            ({TO_B: True, TO_C: False}, [{"c"}]),
            ({TO_B: True}, [set()]),
        ):
            tester.results = results
            tester.changes.clear()
            await rig.clock.advance(TEST_INTERVAL_S + 1)
            assert tester.changes == changes
        assert {probes for _, probes in tester.tests} == {SERIES_PROBES, 1}, "a blocked path gets single probes"


async def test_unreachable_node_is_not_reported_as_a_blocked_overlay(tmp_path):
    async with monitored(tmp_path, {TO_B: False}) as (rig, tester):
        rig.lost.add(B.address)
        await rig.clock.advance(3 * TEST_INTERVAL_S)
        assert (tester.tests, tester.changes) == ([], [])


async def test_many_paths_are_tested_in_turn(tmp_path):
    paths = [TO_B._replace(node_id=str(number)) for number in range(2 * PATHS_AT_ONCE)]
    async with monitored(tmp_path, dict.fromkeys(paths, True)) as (rig, tester):
        await rig.clock.advance(2 * TEST_INTERVAL_S + 1)
        assert [path for path, _ in tester.tests] == paths


async def test_paths_to_idle_peers_take_turns_unless_they_are_blocked(tmp_path):
    idle = [OverlayPath(node.node_id, node.address, OverlayKind.PLAIN) for node in MANY[:12]]
    async with monitored(tmp_path, dict.fromkeys((TO_B, *idle), True)) as (rig, tester):
        await rig.grow_idle()
        rig.idle.remove(B.address)
        await rig.clock.advance(3 * TEST_INTERVAL_S)
        assert Counter(path for path, _ in tester.tests) == {TO_B: 3, **dict.fromkeys(idle, 1)}
        tester.results[idle[0]] = False
        await rig.clock.advance(TEST_INTERVAL_S)
        tester.results[idle[0]] = True
        await rig.clock.advance(1)
        assert tester.changes == [{idle[0].node_id}, set()]
