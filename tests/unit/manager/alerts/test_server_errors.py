"""The issue of a route or an HTTP port whose requests mostly fail, from the nodes' reports to the list of issues."""

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.networking.endpoints import AppProtocol, ServicePort
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.reports.stats_report import RouteCounts, RouteSample, StatsReport, Traffic
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.service import Endpoint, Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock
from tests.support.store import put, running_store

KEY = "server_errors/web"
ROUTE = RouteSpec("shop.example", 80, tls=TlsMode.OFF)
TEMPLATE = TaskSpec(container=ContainerSpec(env=("DB_HOST=db",)))
WEB = Service(
    "web",
    ServiceSpec("shop_web", {STACK_LABEL: "shop"}, TEMPLATE, routes=(ROUTE,)),
    endpoint=Endpoint(ports=(ServicePort(80, 8080, app_protocol=AppProtocol.HTTP),)),
)
READY = Task("t1", "web", 1, 1, node_id="n1", state=TaskState.RUNNING, ready=True, ready_since=1.0)


class Site:
    def __init__(self, store):
        self.store, self.clock = store, FakeClock()
        self.stats = ClusterStats(store, self.clock)

    async def serve(self, duration_s, *, good=0, missing=0, bad=0, unanswered=0, port_good=0, port_bad=0):
        """Report these counts every five seconds, as a node does."""
        route = RouteCounts("web", ROUTE.address, (0, good, 0, missing, bad), failures=unanswered)
        requests = good + missing + bad + port_good + port_bad
        traffic = Traffic("web", requests=requests, errors=bad + unanswered + port_bad)
        for _ in range(duration_s // 5):
            await self.clock.advance(5.0)
            report = StatsReport(traffic=(traffic,), routes=RouteSample(5.0, (route,)))
            self.stats.receive("n1", msgspec.msgpack.encode(report))
            await self.stats.record_history()

    @property
    def findings(self):
        return find_issues(Observations(self.store.view(), self.clock.now(), server_errors=self.stats.server_errors()))

    @property
    def issue(self):
        return next((issue for issue in self.findings.issues if issue.key == KEY), None)


@pytest.fixture
async def site():
    async with running_store() as store:
        await put(store, NODES, Node("n1", NodeSpec(name="n1"), state=NodeState.READY))
        await put(store, SERVICES, WEB)
        await put(store, TASKS, READY)
        yield Site(store)


@pytest.mark.parametrize(
    ("counts", "cause"),
    [
        ({"bad": 3, "good": 1}, "75 of 100 requests to route shop.example got"),
        ({"unanswered": 1}, "25 of 25 requests to route shop.example got"),
        ({"bad": 2, "port_good": 100}, "50 of 50 requests to route shop.example got"),
        ({"port_bad": 2, "good": 100}, "50 of 50 requests to port 8080 got"),
    ],
)
async def test_two_minutes_of_errors_are_an_issue_until_requests_succeed(site, counts, cause):
    await site.serve(200, good=5)
    await site.serve(120, **counts)
    assert site.issue is None
    await site.serve(5, **counts)
    assert site.issue.cause.startswith(cause) and "there is no earlier version" in site.issue.fix
    assert (site.issue.severity, site.issue.since) == ("critical", site.clock.now() - 120)
    await site.serve(30, good=1, port_good=1)
    assert site.issue is None and KEY not in site.findings.undecided


@pytest.mark.parametrize(
    "pattern",
    [
        pytest.param([(60, {"bad": 500}), (240, {})], id="a burst"),
        pytest.param([(5, {"bad": 500}), (55, {})] * 5, id="a burst every minute"),
        pytest.param([(5, {"bad": 1}), (5, {})] * 30, id="a trickle"),
        pytest.param([(300, {"bad": 20, "missing": 80})], id="mostly 404"),
        pytest.param([(300, {"bad": 5, "good": 5})], id="half"),
    ],
)
async def test_a_scanner_raises_nothing(site, pattern):
    for duration_s, counts in pattern:
        for _ in range(duration_s // 5):
            await site.serve(5, **counts)
            assert site.issue is None


async def test_an_issue_outlasts_a_pause_in_the_requests_but_not_for_ever(site):
    await site.serve(130, bad=5)
    await site.serve(570)
    assert site.issue is not None
    await site.serve(60)
    assert site.issue is None


async def test_a_new_leader_ends_no_alert_before_it_can_know(site):
    assert KEY in site.findings.undecided
    await site.serve(120, bad=5)
    assert KEY in site.findings.undecided


@pytest.mark.parametrize(
    "change", [{"routes": (replace(ROUTE, maintenance=True),)}, {"routes": ()}, {"mode": ServiceMode(replicas=0)}]
)
async def test_a_route_that_is_not_meant_to_work_is_left_out(site, change):
    await site.serve(200, bad=5)
    await put(site.store, SERVICES, replace(site.store.view().get(SERVICES, "web"), spec=replace(WEB.spec, **change)))
    assert site.issue is None and KEY not in site.findings.undecided


async def test_a_plain_port_is_left_out(site):
    plain = Endpoint(ports=(ServicePort(80, 8080),))
    await put(site.store, SERVICES, replace(site.store.view().get(SERVICES, "web"), endpoint=plain))
    await site.serve(200, port_bad=5)
    assert site.issue is None


@pytest.mark.parametrize(("name", "is_explained"), [("shop_db", True), ("shop_mailer", False), ("blog_db", False)])
async def test_the_outage_of_a_service_that_it_needs_explains_the_errors(site, name, is_explained):
    await put(site.store, SERVICES, Service("other", ServiceSpec(name)))
    await put(site.store, TASKS, Task("t2", "other", 1, 1, state=TaskState.PENDING, pending_reason="no suitable node"))
    await site.serve(200, bad=5)
    assert "replicas_missing/other" in {issue.key for issue in site.findings.issues}
    assert (site.issue is None, KEY in site.findings.undecided) == (is_explained, is_explained)


@pytest.mark.parametrize(("name", "is_explained"), [("shop_db", True), ("shop_mailer", False)])
async def test_the_first_pull_of_a_service_that_it_needs_explains_the_errors(site, name, is_explained):
    now = site.clock.now()
    await put(site.store, SERVICES, Service("other", ServiceSpec(name)))
    await put(site.store, TASKS, Task("t2", "other", 1, 1, "n1", state=TaskState.PREPARING, created_at=now))
    await site.serve(200, bad=5)
    assert "replicas_missing/other" not in {issue.key for issue in site.findings.issues}
    assert (site.issue is None, KEY in site.findings.undecided) == (is_explained, is_explained)
