"""Control loops that hang are reported, and those that are idle, slow or paused are not."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, EssentialLoop, loop_issues
from swarmpy.manager.leadership.control_loops import HANG_S, RECOVERY_S, AuxiliaryLoops, ReportedLoop
from swarmpy.manager.stats.cluster_stats import UNREPORTED_AFTER_S, ClusterStats
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.watch import keep_watching
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.states import NodeState
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.aio.stalls import TICK_S, excused, must_finish
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops
from tests.support.store import FakeProposer, put, running_store

HOOKS = AuxiliaryLoop.HOOKS
LATE_S = HANG_S + 3 * TICK_S


class Watching:
    """A loop that calls `work`, and then waits for changes."""

    def __init__(self, store, work):
        self.store, self.work = store, work

    async def run(self):
        await keep_watching("test", self.store, self._follow, SERVICES)

    async def _follow(self, watch):
        while True:
            await self.work()
            await watch.next()


def auxiliary(store, clock, failures, loop):
    return AuxiliaryLoops({HOOKS: lambda: loop}, failures, "n1", clock, store.write_position)


async def test_a_loop_that_hangs_after_each_restart_has_one_issue_until_the_repair():
    clock, failures, repaired = FakeClock(), {}, asyncio.Event()
    async with (
        running_store() as store,
        run_control_loops(auxiliary(store, clock, failures, Watching(store, repaired.wait))),
    ):
        await clock.advance(HANG_S)
        assert loop_issues(store.view(), failures) == []
        await clock.advance(LATE_S - HANG_S)
        (first,) = loop_issues(store.view(), failures)
        assert "a hang: no progress for 5 minutes" in first.cause
        for _ in range(200):
            await clock.advance(TICK_S)
            assert [issue.since for issue in loop_issues(store.view(), failures)] == [first.since]
        assert failures[HOOKS].count > 5
        repaired.set()
        await clock.advance(RECOVERY_S + 60)
        assert failures == {}


async def test_a_hang_is_reported_even_if_the_loop_cannot_be_stopped():
    clock, failures, repaired = FakeClock(), {}, asyncio.Event()

    class Polling:
        @must_finish
        async def run(self):
            await run_to_completion(repaired.wait())

    async with running_store() as store, run_control_loops(auxiliary(store, clock, failures, Polling())):
        await clock.advance(3 * RECOVERY_S)
        count = failures[HOOKS].count
        repaired.set()
    assert count == 1


@pytest.mark.parametrize("case", ["idle", "writing", "excused", "store is stuck"])
async def test_no_hang_is_reported_for_a_loop_that_is_not_at_fault(case):
    clock, failures, proposer = FakeClock(), {}, FakeProposer(hold=case == "store is stuck")

    async def work():
        if case == "excused":
            with excused():
                await asyncio.Event().wait()
        while case != "idle":
            await put(store, NODES, Node(id=f"n{clock.now()}", spec=NodeSpec()))
            await clock.sleep(HANG_S - 60)

    async with (
        running_store(proposer) as store,
        run_control_loops(auxiliary(store, clock, failures, Watching(store, work))),
    ):
        for _ in range(30):
            await clock.advance(60)
            assert failures.get(HOOKS) is None


async def test_an_essential_loop_is_reported_while_it_hangs_and_not_restarted():
    clock, failures, repaired, calls = FakeClock(), {}, asyncio.Event(), []

    async def work():
        calls.append(clock.now())
        await repaired.wait()

    async with running_store() as store:
        loop = ReportedLoop(EssentialLoop.SCHEDULER, Watching(store, work), failures, "n1", clock, store.write_position)
        async with run_control_loops(loop):
            await clock.advance(HANG_S)
            assert failures == {}
            await clock.advance(3600)
            (issue,) = loop_issues(store.view(), failures)
            assert (issue.key, issue.severity) == ("control_loop_failed/scheduler", "critical")
            repaired.set()
            await clock.advance(TICK_S)
            assert (failures, len(calls)) == ({}, 1)


async def test_a_node_that_is_up_is_listed_after_five_minutes_without_stats():
    clock = FakeClock()
    async with running_store() as store:
        await put(
            store, NODES, Node("up", NodeSpec(), state=NodeState.READY), Node("down", NodeSpec(), state=NodeState.DOWN)
        )
        async with run_control_loops(stats := ClusterStats(store, clock)):
            await clock.advance(UNREPORTED_AFTER_S - 1)
            assert stats.unreported_nodes() == {}
            await clock.advance(1)
            assert stats.unreported_nodes() == {"up": UNREPORTED_AFTER_S}
            stats.receive("up", msgspec.msgpack.encode(StatsReport()))
            await clock.advance(stats.period_s)
            assert stats.unreported_nodes() == {}
