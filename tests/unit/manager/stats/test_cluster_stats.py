"""The leader's stats: sums, silent and misbehaving nodes, task replacement and loss of leadership."""

from __future__ import annotations

import asyncio
import math

import msgspec
import pytest
from prometheus_client.exposition import generate_latest

from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.stats.metrics import ClusterMetricsCollector
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Capability, Node, NodeDescription, NodeSpec
from swarmpy.model.networking.endpoints import AppProtocol, ServicePort
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.reports.stats import RouteStats, TrafficTotals, Usage
from swarmpy.model.reports.stats_report import (
    MAX_REPORT_BYTES,
    MAX_ROWS,
    DiskSample,
    ResourceSample,
    RouteCounts,
    RouteSample,
    StatsReport,
    Traffic,
)
from swarmpy.model.spec.service_spec import ServiceSpec, TaskSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.service import Endpoint, Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock
from tests.support.store import running_store


def service(name, protocol):
    endpoint = Endpoint(ports=(ServicePort(target=80, app_protocol=protocol),))
    return Service(id=name, spec=ServiceSpec(name=name, task=TaskSpec()), endpoint=endpoint)


def task(task_id, service_id, slot, node_id):
    return Task(id=task_id, service_id=service_id, spec_version=1, slot=slot, node_id=node_id, state=TaskState.RUNNING)


WEB, DB = service("web", AppProtocol.HTTP), service("db", AppProtocol.TCP)
ROWS = {
    NODES: [Node(id=name, spec=NodeSpec(name=name), state=NodeState.READY) for name in ("n1", "n2")],
    SERVICES: [WEB, DB],
    TASKS: [task("w1", "web", 1, "n1"), task("w2", "web", 2, "n2"), task("d1", "db", 1, "n2")],
}


class Leader:
    def __init__(self, store):
        self.store, self.clock = store, FakeClock()
        self.stats = ClusterStats(store, self.clock)

    def report(self, node_id, traffic=(), **cpu_by_task):
        report = StatsReport(
            machine=ResourceSample(cpu_cores=1.5),
            disk=DiskSample(path="/data", used_bytes=90, total_bytes=100),
            tasks={key: ResourceSample(cpu_cores=cpu, memory_bytes=100) for key, cpu in cpu_by_task.items()},
            traffic=traffic,
        )
        self.stats.receive(node_id, msgspec.msgpack.encode(report))

    async def service(self, which):
        await self.clock.advance(1.0)  # the sums are shared for that long
        return (await self.stats.services([which]))[0]

    async def change(self, table, row_id, **fields):
        await self.store.update(lambda tx: tx.update(table, msgspec.structs.replace(tx.get(table, row_id), **fields)))


@pytest.fixture
async def leader():
    async with running_store() as store:
        await store.update(lambda tx: [tx.create(table, row) for table, rows in ROWS.items() for row in rows])
        yield Leader(store)


def web_traffic(task_id, requests, errors):
    counts = {"service_id": "web", "active": 1, "connections": 5, "requests": requests, "errors": errors}
    return Traffic(**counts), Traffic(task_id=task_id, **counts)


async def test_usage_is_summed_over_tasks_and_traffic_over_load_balancers(leader):
    leader.report("n1", web_traffic("w2", 50, 5), w1=0.25)
    leader.report("n2", web_traffic("w2", 100, 10), w2=0.5)

    web = await leader.service(WEB)
    assert web.usage == Usage(
        cpu_cores=0.75, memory_bytes=200, connections=2, connections_per_s=2, requests_per_s=30, errors_per_s=3
    )
    assert [(one.name, one.usage.errors_per_s, one.totals.requests) for one in leader.stats.tasks(WEB)] == [
        ("web.1", 0, 0),
        ("web.2", 3, 150),
    ]
    assert [(one.usage.requests_per_s, one.disk_ratio) for one in leader.stats.nodes()] == [(10, 0.9), (20, 0.9)]


async def test_requests_of_a_route_are_shown_if_its_target_is_also_a_plain_port(leader):
    routed = msgspec.structs.replace(DB, spec=msgspec.structs.replace(DB.spec, routes=(RouteSpec("db", 80),)))
    await leader.change(SERVICES, "db", spec=routed.spec)
    leader.report("n1", (Traffic("db", requests=50), Traffic("db", "d1", requests=50)))
    stats = await leader.service(routed)
    assert (stats.usage.requests_per_s, stats.totals.requests) == (10, 50)
    assert [one.usage.requests_per_s for one in leader.stats.tasks(routed)] == [10]


async def test_responses_are_summed_by_route_and_unknown_without_a_serving_node(leader):
    async def set_routes(*hosts):
        routes = tuple(RouteSpec(host, 80) for host in hosts)
        await leader.change(SERVICES, "web", spec=msgspec.structs.replace(WEB.spec, routes=routes))

    await set_routes("shop", "idle")
    leader.report("n1")
    assert (await leader.service(WEB)).routes == (RouteStats("shop"), RouteStats("idle"))

    for node_id, responses, latency_s in (("n1", (0, 10, 0, 0, 5), 1.0), ("n2", (0, 5, 0, 0, 0), 5.0)):
        rows = tuple(RouteCounts("web", host, responses, latency_s) for host in ("shop", "later"))
        leader.stats.receive(node_id, msgspec.msgpack.encode(StatsReport(routes=RouteSample(5.0, rows))))
    web = await leader.service(WEB)
    assert [(one.requests_per_s, one.latency_s) for one in web.routes] == [(4, 2), (0, None)]
    text = generate_latest(ClusterMetricsCollector([web])).decode()
    assert 'swarmpy_service_route_responses_total{id="web",route="shop",service="web",status="2xx"} 15.0' in text
    assert text.count("swarmpy_service_route_latency_seconds{") == 1

    await leader.clock.advance(16)
    await set_routes("shop", "later")
    shop, later = (await leader.service(WEB)).routes
    assert (shop.requests_per_s, shop.responses["5xx"], later) == (None, 5, RouteStats("later"))


async def test_a_load_balancers_node_is_silent_until_it_reports_in_time_or_is_down(leader):
    def silent():
        return [node.id for node in leader.stats.silent_nodes()]

    await leader.change(NODES, "n1", description=NodeDescription(capabilities=(Capability.DATA_PLANE,)))
    assert silent() == ["n1"]
    leader.report("n1")
    await leader.clock.advance(7)
    assert silent() == []
    await leader.clock.advance(1)
    assert silent() == ["n1"]
    await leader.change(NODES, "n1", state=NodeState.DOWN)
    assert silent() == []


async def test_traffic_that_no_load_balancer_sees_is_unknown(leader):
    leader.report("n2", d1=0.1)
    db = await leader.service(DB)
    assert (db.usage.connections, db.totals) == (None, TrafficTotals())

    leader.report("n2", (Traffic(service_id="db", active=2, connections=2),), d1=0.1)
    db = await leader.service(DB)
    assert (db.usage.connections, db.usage.requests_per_s) == (2, None)


async def test_a_silent_node_is_unknown_and_its_services_are_partial(leader):
    leader.report("n2", web_traffic("w1", 50, 0), w2=0.5, d1=0.1)
    await leader.clock.advance(16)
    leader.report("n1", w1=0.25)

    web, db = await leader.service(WEB), await leader.service(DB)
    assert (web.running_tasks, web.measured_tasks, web.usage.cpu_cores, web.usage.requests_per_s) == (2, 1, 0.25, 0)
    assert (db.running_tasks, db.measured_tasks, db.usage) == (1, 0, Usage())
    silent = leader.stats.nodes()[1]
    assert (silent.usage, silent.sampled_at, silent.disk_ratio) == (Usage(), None, None)
    assert {node_id: report.disk.fullness for node_id, report in leader.stats.reports().items()} == {"n1": 0.9}
    await leader.stats.record_history()
    assert [point.partial for point in leader.stats.history(WEB, 60)] == [True]

    text = generate_latest(ClusterMetricsCollector([web, db], leader.stats.nodes())).decode()
    assert 'swarmpy_node_stats_up{id="n2",node="n2"} 0.0' in text
    assert 'swarmpy_service_requests_total{id="web",service="web"} 50.0' in text
    assert [line.split()[0] for line in text.splitlines() if "cpu_cores{" in line] == [
        'swarmpy_service_cpu_cores{id="web",service="web"}',
        'swarmpy_node_cpu_cores{id="n1",node="n1"}',
    ]


async def test_a_down_node_is_unknown_at_once(leader):
    leader.report("n1", w1=0.25)
    await leader.change(NODES, "n1", state=NodeState.DOWN)

    assert leader.stats.nodes()[0].unknown_reason == "the node is down"
    assert (await leader.service(WEB)).usage == Usage()


async def test_a_replaced_task_keeps_its_totals_but_not_its_usage(leader):
    leader.report("n1", web_traffic("w1", 50, 50), w1=0.25)
    await leader.change(TASKS, "w1", state=TaskState.FAILED)
    await leader.store.update(lambda tx: tx.create(TASKS, task("w3", "web", 1, "n1")))
    assert (await leader.service(WEB)).usage.cpu_cores is None

    leader.report("n1", web_traffic("w3", 20, 0), w3=0.125)
    tasks = {one.id: (one.running, one.usage.cpu_cores, one.totals.errors) for one in leader.stats.tasks(WEB)}
    assert tasks == {"w1": (False, None, 50), "w3": (True, 0.125, 0), "w2": (True, None, 0)}
    assert (await leader.service(WEB)).totals == TrafficTotals(connections=10, requests=70, errors=50)


async def test_rows_for_other_nodes_tasks_and_unknown_objects_are_ignored(leader):
    rows = (
        Traffic(service_id="nothing", requests=9),
        Traffic(service_id="web", task_id="nothing", requests=9),
        Traffic(service_id="db", task_id="w1", requests=9),
    )
    leader.report("n2", w2=0.5)
    leader.report("n1", rows, w1=0.25, w2=64.0, d1=64.0, nothing=64.0)

    web = await leader.service(WEB)
    assert (web.usage.cpu_cores, web.totals.requests) == (0.75, 0)
    assert (await leader.service(DB)).usage.cpu_cores is None
    assert [(one.usage.cpu_cores, one.totals.requests) for one in leader.stats.tasks(WEB)] == [(0.25, 0), (0.5, 0)]


NONSENSE = {
    "not msgpack": b"\xc1",
    "empty": b"",
    "deep": b"\x81\xa1x" + b"\x91" * 100_000,
    "bad text": b"\x81\xa5tasks\x81\xa1\xff\x90",
    "too large": msgspec.msgpack.encode({"padding": b"x" * MAX_REPORT_BYTES}),
    "too many rows": msgspec.msgpack.encode({"traffic": [["web"]] * (MAX_ROWS + 1)}),
    "nan": msgspec.msgpack.encode({"tasks": {"w1": [math.nan]}}),
    "infinite": msgspec.msgpack.encode({"machine": [math.inf]}),
    "negative": msgspec.msgpack.encode({"traffic": [["web", "", 0, 0, -1]]}),
    "no time": msgspec.msgpack.encode({"traffic": [["web"]], "traffic_s": 0}),
    "never outdated": msgspec.msgpack.encode({"period_s": 1e9}),
}


@pytest.mark.parametrize("name", NONSENSE)
async def test_an_invalid_report_makes_only_its_node_unknown(leader, name):
    leader.report("n1", w1=0.25)
    leader.report("n2", w2=0.5)
    leader.stats.receive("n1", NONSENSE[name])

    assert "invalid" in leader.stats.nodes()[0].unknown_reason
    assert (await leader.service(WEB)).usage.cpu_cores == 0.5


async def test_large_reports_lengthen_the_period(leader):
    nodes = [Node(id=f"big{number}", state=NodeState.READY) for number in range(5)]
    await leader.store.update(lambda tx: [tx.create(NODES, node) for node in nodes])
    for node in nodes:
        leader.report(node.id, (Traffic(service_id="web"),) * MAX_ROWS)
    await leader.stats.record_history()
    assert leader.stats.period_s == 15


async def test_everything_is_forgotten_with_leadership(leader):
    loop = asyncio.create_task(leader.stats.run())
    leader.report("n1", web_traffic("w1", 50, 0), w1=0.25)
    await leader.clock.advance(10)
    assert [point.usage.cpu_cores for point in leader.stats.history(WEB, 3600)] == [0.25, 0.25]
    assert [point.usage.cpu_cores for point in leader.stats.history(ROWS[NODES][0], 4)] == [1.5]

    loop.cancel()
    await asyncio.wait([loop])
    web = await leader.service(WEB)
    assert (web.usage, web.totals.requests, leader.stats.history(WEB, 3600)) == (Usage(), 0, [])


async def test_the_autoscaler_gets_no_stale_sample_while_the_stats_loop_is_down(leader):
    leader.report("n1", w1=0.1)
    assert leader.stats.samples().keys() == {"n1"}
    await leader.clock.advance(60)
    assert leader.stats.samples() == {}


async def test_service_fails_requests_while_the_nodes_that_are_up_report_errors(leader):
    async def is_failing_after_reports(errors):
        for _ in range(2):
            await leader.clock.advance(5)
            leader.report("n1", web_traffic("w1", 100, 0))
            leader.report("n2", web_traffic("w1", 100, errors))
            await leader.stats.record_history()
        return leader.stats.is_failing_requests("web")

    assert not await is_failing_after_reports(errors=0)
    assert await is_failing_after_reports(errors=50)
    assert not leader.stats.is_failing_requests("db")
    assert not leader.stats.is_failing_requests("removed")
    await leader.change(NODES, "n2", state=NodeState.DOWN)
    assert not await is_failing_after_reports(errors=50)
