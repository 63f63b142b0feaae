"""The checks of `route explain`, and those that end a deploy."""

import asyncio
from types import SimpleNamespace

import pytest
from aiohttp import test_utils, web
from msgspec.structs import replace

from swarmpy.cli.route.group import _row
from swarmpy.cli.route.probes import request_url
from swarmpy.deploy.rollout.urls import ROUTES_TIMEOUT_S, await_released_ports, route_warnings
from swarmpy.deploy.route_checks import Outcome, Probes, UrlResult, check_route, find_routes, known_problems
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import ManagerStatus, Node, client_addresses
from swarmpy.model.networking.route import EdgeSpec, RouteSpec
from swarmpy.model.networking.route_status import CertificateStatus, EdgeNodeStatus, RouteListing, RouteStatus
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceSpec
from swarmpy.model.workload.service import Service
from tests.support.clock import FakeClock, settle
from tests.support.ports import free_port

NODE = EdgeNodeStatus("n1", "node1", "10.0.0.1", is_connected=True, is_current=True)
VALID = CertificateStatus("a.test", "valid", "CA", expires_at=1e6)
ROUTE = RouteStatus("s1", "web", RouteSpec("a.test", 8000), 1, (VALID,))
PROBES = Probes(("10.0.0.1",), "", {})


def with_certificate(**fields):
    return {"route": replace(ROUTE, certificates=(replace(VALID, **fields),))}


def with_response(**fields):
    return {"probes": PROBES._replace(urls=[UrlResult("https://a.test/", **fields)])}


def findings(route=ROUTE, nodes=(NODE,), probes=PROBES, **settings):
    checks = check_route("a.test", [route], RouteListing((route,), nodes, EdgeSpec(**settings)), probes, 0.0)
    return [f"{one.outcome} {one.subject}: {one.text}; {one.fix}" for one in checks if one.outcome is not Outcome.OK]


def test_a_working_route_has_no_findings():
    assert findings() == []


def test_an_idle_service_is_not_a_failure():
    assert findings(replace(ROUTE, ready_tasks=0, is_idle=True)) == []


@pytest.mark.parametrize(
    ("change", "start", "words"),
    [
        ({"probes": Probes((), "unknown name", {})}, "FAILED DNS", "nodes that serve routes: 10.0.0.1"),
        ({"probes": Probes(("10.0.0.1", "192.0.2.1"), "", {})}, "warning DNS", "resolves to 192.0.2.1, which"),
        ({"probes": PROBES._replace(port_errors={("10.0.0.1", 443): "timed out"})}, "warning Node", "port 443 (timed"),
        ({"nodes": (replace(NODE, problems=("port 80 is in use",)),)}, "FAILED Node", "port 80 is in use"),
        ({"nodes": (), "constraints": ("node.role==worker",)}, "FAILED Nodes", "haproxy package on a node that"),
        (with_response(error="timed out"), "warning URL", "no response: timed out"),
        (with_response(status=503), "warning URL", "swarmpy service logs web"),
        (with_response(status=200, tls_error="expired"), "warning URL", "does not trust its certificate: expired"),
        (with_response(is_loop=True), "FAILED URL", "X-Forwarded-Proto"),
        ({"http_port": 8080}, "warning Port", "connects to port 80"),
        (with_certificate(state="failed", problem="CA down", retry_at=600.0), "FAILED Cert", "10 minutes: CA down"),
        (with_certificate(state="renewal-failed", problem="limit", fix="wait"), "warning Cert", "11 days: limit; wait"),
        ({"route": replace(ROUTE, firewall_problems={"node2": "add a rule"})}, "FAILED Firewall", "add a rule; have"),
        ({"route": replace(ROUTE, ready_tasks=0)}, "FAILED Route", "swarmpy service ps web"),
        ({"route": replace(ROUTE, ready_tasks=0, has_no_replicas=True)}, "FAILED Route", "service scale web=1"),
    ],
)
def test_what_is_missing_is_named(change, start, words):
    found = findings(**change)[-1]
    assert found.startswith(start)
    assert words in found


def test_tasks_that_are_reached_on_a_former_port_are_named():
    route = replace(ROUTE, ready_tasks=3, former_ports=(81, 81))
    checks = check_route("a.test", [route], RouteListing((route,), (NODE,)), PROBES, 0.0)
    assert any(one.text.endswith("with 3 ready tasks, 2 of them still on port 81") for one in checks)


def test_a_failed_order_of_a_redirected_name_is_shown_under_that_name():
    failed = CertificateStatus("www.a.test", "failed", problem="no address", fix="add one")
    route = replace(ROUTE, spec=replace(ROUTE.spec, redirect_from=(failed.host,)), certificates=(VALID, failed))
    assert findings(route) == ["warning Redirect: the certificate of www.a.test: failed: no address; add one"]
    row = _row(route, 0.0)
    assert (row["Certificate"], row["Expires"]) == ("valid (www.a.test: failed)", "in 11 days")
    assert row["Problem"] == "www.a.test: no address"


def test_the_longest_path_and_the_exact_host_win():
    specs = [RouteSpec("a.b.test", 1), RouteSpec("a.b.test", 2, "/api"), RouteSpec("*.b.test", 3, "/x")]
    routes = [replace(ROUTE, spec=spec) for spec in specs]
    requests = [("a.b.test", "/"), ("a.b.test", "/api/v1"), ("a.b.test", "/apis"), ("c.b.test", "/x")]
    assert [[one.spec.port for one in find_routes(routes, *request)] for request in requests] == [[1, 2], [2], [1], [3]]
    for request in [("b.test", "/"), ("c.b.test", "/y")]:
        with pytest.raises(SwarmError, match="no route"):
            find_routes(routes, *request)


def test_dns_may_point_at_any_address_of_a_node_or_at_a_trusted_proxy():
    node = replace(NODE, addr="203.0.113.1", other_addrs=("10.0.0.1", "2001:db8::1"))
    probes = Probes(("10.0.0.1", "2001:db8::1", "192.0.2.1"), "", {("203.0.113.1", 80): "timed out"})
    assert findings(nodes=(node,), probes=probes, trusted_proxies=("192.0.2.0/24",)) == []


@pytest.mark.parametrize(
    ("fields", "first"),
    [
        ({"manager": ManagerStatus(addr="203.0.113.1:2377")}, "203.0.113.1"),
        ({"observed_addr": "203.0.113.1"}, "203.0.113.1"),
        ({"manager": ManagerStatus(addr="node.test:2377")}, "10.0.0.1"),
    ],
)
def test_behind_nat_the_public_address_comes_first(fields, first):
    addresses = client_addresses(Node("n1", addr="10.0.0.1", **fields), ["2001:db8::1"])
    assert (addresses[0], set(addresses)) == (first, {first, "10.0.0.1", "2001:db8::1"})


async def test_a_redirect_that_sets_a_cookie_is_no_loop_and_another_host_is_not_requested():
    async def respond(request):
        if request.host.startswith("127."):
            return web.Response()
        if request.cookies:
            raise web.HTTPSeeOther(request.url.with_host("127.0.0.1"))
        raise web.HTTPFound("/", headers={"Set-Cookie": "seen=1"})

    async with test_utils.RawTestServer(respond, port=free_port()) as server:
        url = server.make_url("/").with_host("localhost")
        assert await request_url(url) == UrlResult(str(url), 303)


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ({}, []),
        ({"state": "pending"}, ["a.test is still waiting for its certificate: see `swarmpy route explain a.test`"]),
        ({"state": "failed", "problem": "limit", "fix": "wait"}, ["a.test has no valid certificate: limit; wait"]),
    ],
)
async def test_a_deploy_waits_briefly_for_its_own_certificates(later, expected):
    other = replace(with_certificate(host="b.test", problem="another stack's")["route"], service_id="s2")
    clock, states = FakeClock(), iter([{"state": "pending"}])

    async def list_routes():
        return RouteListing((with_certificate(**next(states, later))["route"], other), (NODE,))

    console, client = SimpleNamespace(clock=clock), SimpleNamespace(routes=SimpleNamespace(list=list_routes))
    service = Service(id="s1", spec=ServiceSpec(name="web", routes=(ROUTE.spec,)))
    async with asyncio.TaskGroup() as group:
        warnings = group.create_task(route_warnings(console, client, [service]))
        await settle()
        await clock.advance(ROUTES_TIMEOUT_S + 1)
    assert warnings.result() == [f"Warning: {text}" for text in expected]


BLOCKED = replace(NODE, problems=("shop_proxy has the port",), closed_ports=(443,))


def test_a_response_from_the_holder_of_the_port_is_not_ok():
    node, url = findings(nodes=(BLOCKED,), **with_response(status=200))
    assert (node[:11], "200, but from the holder of port 443" in url) == ("FAILED Node", True)
    elsewhere = replace(BLOCKED, name="node2", addr="10.0.0.2")
    assert len(findings(nodes=(NODE, elsewhere), **with_response(status=200))) == 1
    failed, _ = known_problems(RouteListing((ROUTE,), (BLOCKED, elsewhere)), ())
    assert failed == ["routes on nodes node1, node2: shop_proxy has the port"]


@pytest.mark.parametrize(("port", "blocked_s", "waited_s"), [(443, 30, 30), (443, 1000, None), (8080, 1000, 0)])
async def test_a_deploy_that_removes_its_proxy_succeeds_only_once_its_routes_serve(port, blocked_s, waited_s):
    clock = FakeClock()
    started_s = clock.monotonic()

    async def list_routes():
        return RouteListing((ROUTE,), (BLOCKED if clock.monotonic() < started_s + blocked_s else NODE,))

    async def list_services(selection):
        return [SimpleNamespace(service=Service(id="s1", spec=ServiceSpec(name="web", routes=(ROUTE.spec,))))]

    client = SimpleNamespace(routes=SimpleNamespace(list=list_routes), services=SimpleNamespace(list=list_services))
    proxy = Service(id="p", spec=ServiceSpec(name="proxy", endpoint=EndpointSpec(ports=(PortSpec(80, port),))))
    waiting = await_released_ports(SimpleNamespace(clock=clock), client, "shop", [proxy])
    if waited_s is None:
        with pytest.raises(SwarmError, match="its routes do not serve:\n  routes on node node1: shop_proxy"):
            await clock.run_until_complete(waiting)
    else:
        await clock.run_until_complete(waiting)
        assert clock.monotonic() - started_s == waited_s
