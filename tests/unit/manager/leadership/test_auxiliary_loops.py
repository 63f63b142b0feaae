"""Restarts of auxiliary loops, and what the cluster does while one is down."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.port_monitor import UserPortMonitor
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, LoopFailure
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.analysis.loop import RolloutAnalyzer
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.leadership.control_loops import RECOVERY_S, AuxiliaryLoops
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.spec.autoscaling import AutoscalingPolicy, ScalingDecision
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, PortSpec, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeRole, UpdateState
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.service import Service
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, random_source, run_control_loops
from tests.support.store import put, running_store

STATS, HOOKS = AuxiliaryLoop.STATS, AuxiliaryLoop.HOOKS


class Flaky:
    """A loop that raises `error`, if there is one, `after_s` seconds after each start."""

    def __init__(self, clock, error=None, after_s=0.0):
        self.clock, self.error, self.after_s, self.starts = clock, error, after_s, []

    async def run(self):
        self.starts.append(self.clock.monotonic())
        await self.clock.sleep(self.after_s)
        if self.error is not None:
            raise self.error
        await asyncio.Event().wait()


def supervised(clock, failures, loops):
    return AuxiliaryLoops({name: lambda loop=loop: loop for name, loop in loops.items()}, failures, "n1", clock)


async def test_a_failing_loop_restarts_with_backoff_and_disturbs_no_other():
    clock, failures = FakeClock(), {}
    broken, healthy = Flaky(clock, KeyError("a secret")), Flaky(clock)
    async with run_control_loops(supervised(clock, failures, {STATS: broken, HOOKS: healthy})):
        await clock.advance(100)
        assert [after - before for before, after in itertools.pairwise(broken.starts)] == [1, 2, 4, 8, 16, 30, 30]
        assert healthy.starts == [1000]
        assert failures == {STATS: LoopFailure("n1", since=1000, count=8, error="KeyError"), HOOKS: None}
    assert failures == {}


async def test_a_failure_lasts_between_slow_crashes_and_ends_once_the_loop_runs_well():
    clock, failures = FakeClock(), {}
    loop = Flaky(clock, KeyError(), after_s=300)
    async with run_control_loops(supervised(clock, failures, {STATS: loop})):
        await clock.advance(300)
        for _ in range(100):
            await clock.advance(10)
            assert failures[STATS].since == 1300
        loop.error = None
        await clock.advance(loop.starts[-1] + RECOVERY_S - 1 - clock.monotonic())
        assert failures[STATS].count == 4
        await clock.advance(1)
        assert failures == {}


@pytest.mark.parametrize("error", [asyncio.CancelledError(), None])
async def test_a_loop_that_ends_without_an_error_is_restarted(error):
    class Ending(Flaky):
        async def run(self):
            if self.error is not None:
                raise self.error

    clock, failures = FakeClock(), {}
    async with run_control_loops(supervised(clock, failures, {STATS: Ending(clock, error)})):
        await clock.advance(1)
        assert failures[STATS].count == 2


async def test_a_loop_that_fails_while_leadership_is_lost_is_not_restarted():
    class Writing(Flaky):
        async def run(self):
            try:
                await super().run()
            finally:
                raise SwarmError(Code.NOT_LEADER, "ask the new leader")

    clock = FakeClock()
    loop = Writing(clock)
    running = asyncio.create_task(supervised(clock, {}, {STATS: loop}).run())
    await settle()
    running.cancel()
    await clock.advance(100)
    assert (running.cancelled(), loop.starts) == (True, [1000])


@pytest.mark.parametrize("code", [Code.NOT_LEADER, Code.UNAVAILABLE])
async def test_writes_that_fail_during_leadership_transfers_are_no_issue(code):
    clock, failures = FakeClock(), {}
    loop = Flaky(clock, ExceptionGroup("", [SwarmError(code, "transferring leadership")]), after_s=60)
    async with run_control_loops(supervised(clock, failures, {STATS: loop})):
        await clock.advance(1000)
        assert (len(loop.starts), failures) == (17, {STATS: None})


async def test_writes_that_keep_failing_are_an_issue():
    clock, failures = FakeClock(), {}
    loop = Flaky(clock, SwarmError(Code.UNAVAILABLE, "try again"))
    async with run_control_loops(supervised(clock, failures, {STATS: loop})):
        await clock.advance(9)
        assert failures == {STATS: None}
        await clock.advance(1)
        assert failures[STATS].error == '"try again"'


async def test_a_full_disk_is_quoted_and_logged_without_a_traceback():
    clock, failures = FakeClock(), {}
    loop = Flaky(clock, ExceptionGroup("", [SwarmError(Code.RESOURCE_EXHAUSTED, "disk full", retryable=True)]))
    with capture_logs() as logs:
        async with run_control_loops(supervised(clock, failures, {STATS: loop})):
            assert failures[STATS].error == '"disk full"'
    assert [entry["event"] for entry in logs] == ["loop_write_failed"]


async def test_a_failed_user_port_check_leaves_no_query_running():
    async def get_health(address, timeout_s):
        if address == "broken":
            raise KeyError(address)
        await asyncio.Event().wait()

    clock, spec = FakeClock(), ClusterSpec()
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", spec=replace(spec, access=replace(spec.access, port=2380))))
        for name in ("broken", "slow"):
            status = ManagerStatus(raft_id=len(name), addr=name)
            await put(store, NODES, Node(id=name, spec=NodeSpec(role=NodeRole.MANAGER), manager=status))
        failures, monitor = {}, UserPortMonitor(store, clock, get_health)
        async with run_control_loops(supervised(clock, failures, {AuxiliaryLoop.USER_PORT: monitor})):
            tasks = len(asyncio.all_tasks())
            await clock.advance(10)
            assert (failures[AuxiliaryLoop.USER_PORT].count, len(asyncio.all_tasks())) == (4, tasks)


async def test_a_timed_promotion_waits_for_a_new_verdict_after_the_analysis_fails():
    def spec(tag):
        policy = RolloutPolicy(canary_tasks=1, promote_after_s=100, max_error_ratio=0.02)
        endpoint = EndpointSpec(ports=(PortSpec(target=80, publish=False, app_protocol=AppProtocol.HTTP),))
        task = TaskSpec(container=ContainerSpec(image=f"app:{tag}"))
        return ServiceSpec(name="web", task=task, endpoint=endpoint, release=policy)

    async def wait(seconds):
        for _ in range(seconds // 10):
            await cluster.settle()
            await clock.advance(10)
        return api.get("web")

    async with running_store() as store:
        clock, silent_nodes = FakeClock(), [[]]
        cluster, api = FakeCluster(store, clock), ServicesApi(store, clock, random_source(), dict)
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await cluster.add_nodes("n1")
        analyzer = RolloutAnalyzer(store, clock, lambda *_: (), lambda: silent_nodes[0])
        orchestrator = Orchestrator(store, clock=clock, random_bytes=random_source(1))
        async with run_control_loops(orchestrator, supervised(clock, {}, {AuxiliaryLoop.RELEASE_ANALYSIS: analyzer})):
            await api.create(spec(1), "")
            web = await wait(10)
            await api.update(web.id, web.version, spec(2), "")
            assert (await wait(80)).analysis_verdict.allows_rollout

            silent_nodes.clear()
            web = await wait(200)
            assert web.release.stage is RolloutStage.AWAITING_PROMOTION
            assert web.analysis_verdict is AnalysisVerdict.PENDING
            assert "the release analysis failed on the leader, so the update waits" in web.update_status.message
            assert await wait(60) == web, "further failures write nothing"

            silent_nodes.append([])
            assert (await wait(120)).update_status.state is UpdateState.COMPLETED


@pytest.mark.parametrize(
    ("loop", "fields", "summary"),
    [
        (AuxiliaryLoop.AUTOSCALER, {"autoscaling": AutoscalingPolicy(idle_after_s=60)}, "service web is idle"),
        (HOOKS, {"release": RolloutPolicy(before_update=UpdateHook(command=("x",)))}, "service web has an update"),
    ],
)
async def test_a_service_that_needs_a_failing_loop_has_an_issue(loop, fields, summary):
    def summaries(failures):
        issues = find_issues(Observations(store.view(), 0.0, loop_failures=failures)).issues
        return [issue.summary for issue in issues if issue.condition == "control_loop_awaited"]

    web = Service(id="s", spec=ServiceSpec(name="web", **fields), autoscaled=ScalingDecision(replicas=0))
    async with running_store() as store:
        await put(store, SERVICES, web, Service(id="other", spec=ServiceSpec(name="other")))
        failure = LoopFailure("n1", since=1.0, count=1, error="KeyError")
        assert summaries({loop: None, STATS: failure}) == []
        (found,) = summaries({loop: failure})
        assert found.startswith(summary)
