"""The analysis loop and the endpoints of a release, on a store."""

import asyncio
import contextlib

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.manager.analysis.loop import RolloutAnalyzer
from swarmpy.manager.dispatcher.endpoints import EndpointSet, changed_rollouts
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.networking.endpoints import decoder
from swarmpy.model.reports.stats import StatsPoint, Usage
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ServiceSpec, TaskSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.model.workload.rollout_status import RolloutStage, RolloutStatus
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.store import put, running_store

POLICY = RolloutPolicy(canary_tasks=1, canary_weight=0.05, max_error_ratio=0.02)
WAITING = RolloutStatus(8, RolloutStage.AWAITING_PROMOTION, stable_version=7, unpromoted_versions=(8,))
SHOP = Service("s", ServiceSpec(name="shop", task=TaskSpec(), release=POLICY), spec_version=8, release=WAITING)


@contextlib.asynccontextmanager
async def store_with(service):
    async with running_store() as store:
        await put(store, NODES, Node(id="n", data_addr="10.0.0.1"))
        await put(store, SERVICES, service)
        await put(store, TASKS, *(Task(f"v{n}", "s", n, 1, "n", state=TaskState.RUNNING, ready=True) for n in (7, 8)))
        yield store


@contextlib.asynccontextmanager
async def leader(store, history=(), silent_nodes=()):
    """Yield a function that reports the same rows each second, and returns the service afterwards."""
    clock = FakeClock()
    analyzer = RolloutAnalyzer(store, clock, lambda *_: history, lambda: silent_nodes)

    async def report(seconds, *rows):
        for _ in range(seconds):
            analyzer.receive(msgspec.msgpack.encode([VersionCounts("s", *row) for row in rows]))
            await clock.advance(1)
        return store.view().get(SERVICES, "s")

    async with asyncio.TaskGroup() as group:
        running = group.create_task(analyzer.run())
        await settle()
        yield report
        running.cancel()


async def test_a_failed_verdict_is_written_once_and_only_holds_for_its_version():
    async with store_with(SHOP) as store, leader(store) as report:
        assert (await report(4, (8, 5, 5), (7, 95, 0))).analysis is None
        failed = await report(1, (8, 5, 5), (7, 95, 0))
        assert failed.analysis.message == "canary shop.1: 100% errors in 25 requests; version 7 has 0%"
        assert await report(40, (8, 500, 0), (7, 95, 0)) == failed

        newer = replace(WAITING, spec_version=9, unpromoted_versions=(8, 9))
        await put(store, SERVICES, replace(failed, spec_version=9, release=newer))
        await settle()
        assert (await report(4, (9, 5, 5), (8, 500, 500), (7, 95, 0))).analysis_verdict is AnalysisVerdict.PENDING
        assert (await report(1, (9, 5, 5), (7, 95, 0))).analysis_verdict is AnalysisVerdict.FAILED


async def test_a_new_leader_keeps_a_passed_verdict_until_the_version_fails():
    async with store_with(SHOP) as store:
        async with leader(store) as report:
            passed = await report(31, (8, 5, 0), (7, 95, 0))
            assert passed.analysis_verdict is AnalysisVerdict.PASSED
        async with leader(store) as report:
            assert await report(70) == passed
            assert (await report(6, (8, 5, 5), (7, 95, 0))).analysis_verdict is AnalysisVerdict.FAILED


@pytest.mark.parametrize(("errors_per_s", "verdict"), [(0, AnalysisVerdict.FAILED), (50, AnalysisVerdict.PENDING)])
async def test_a_single_replica_is_compared_with_the_stats_from_before_its_update(errors_per_s, verdict):
    history = [StatsPoint(at=1, usage=Usage(requests_per_s=50, errors_per_s=errors_per_s))]
    async with store_with(SHOP) as store, leader(store, history) as report:
        await store.update(lambda tx: tx.delete(TASKS, "v7"))
        assert (await report(10, (8, 50, 50))).analysis_verdict is verdict


async def test_a_silent_node_is_not_taken_for_too_little_traffic():
    silent = [Node(id="n", spec=NodeSpec(name="w1"))]
    async with store_with(SHOP) as store, leader(store, silent_nodes=silent) as report:
        assert (await report(70)).analysis is None
        silent.clear()
        assert (await report(59)).analysis is None
        assert (await report(2)).analysis_verdict is AnalysisVerdict.TOO_LITTLE_TRAFFIC


async def test_a_canary_on_a_node_that_is_down_is_not_ready():
    async with store_with(SHOP) as store, leader(store) as report:
        await report(10)
        await store.update(lambda tx: tx.update(NODES, replace(tx.get(NODES, "n"), state=NodeState.DOWN)))
        assert (await report(100)).analysis is None


async def test_a_service_without_a_release_in_progress_gets_no_verdict():
    async with store_with(replace(SHOP, release=RolloutStatus())) as store, leader(store) as report:
        assert (await report(10, (8, 50, 50), (7, 95, 0))).analysis is None


@pytest.mark.parametrize("data", [b"\xc1", msgspec.msgpack.encode([("s", 8, -1)])])
async def test_an_invalid_report_is_rejected(data):
    async with running_store() as store:
        with pytest.raises(ValueError, match=r"MessagePack|>= 0"):
            RolloutAnalyzer(store, FakeClock(), lambda *_: (), list).receive(data)


async def test_blue_green_hides_its_tasks_from_earlier_releases_and_switches_in_one_update():
    blue_green = replace(SHOP, spec=replace(SHOP.spec, release=RolloutPolicy(canary_ratio=1, max_error_ratio=0.02)))
    async with store_with(blue_green) as store:
        endpoints = EndpointSet(store.view())
        first = decoder().decode(endpoints.updates_since(0)[0].data)
        assert [(row.task_id, row.analyzed_version, row.max_latency_s) for row in first.backends] == [("v7", 7, 20)]
        assert [(row.task_id, row.standby) for row in first.canary_backends] == [("v8", True)]
        assert endpoints.has_analysis

        with store.watch(SERVICES) as watch:
            await put(store, SERVICES, replace(blue_green, release=RolloutStatus(8, min_serving_version=8)))
            commit = await watch.next()
        assert changed_rollouts(commit) == ["s"]
        endpoints.apply(commit, store.view().all(TASKS))
        endpoints.publish()
        (switch,) = (decoder().decode(update.data) for update in endpoints.updates_since(first.revision))
        assert ([row.task_id for row in switch.backends], switch.removed_backends) == (["v8"], ("v7",))
        assert not endpoints.has_analysis
