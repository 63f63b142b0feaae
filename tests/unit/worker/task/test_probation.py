"""The probation of a task without a check, and the ports of tasks that listen elsewhere."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from swarmpy.model.networking.endpoints import HostPort, PortHistory, RedirectScope, SmokeTest, TargetPort
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.other_listeners import describe_listeners
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.health.smoke_test import redirect_path
from swarmpy.worker.machine.listening_ports import Listener
from tests.unit.worker.task.test_runner import HEALTH, assignment, runner_harness

HTTP = TargetPort(80)
PORTS = HealthCheckConfig(HealthCheckKind.TCP, ports=(HostPort(80, 80),), inferred=True)
TCP_CHECK = replace(PORTS, inferred=False)
COMPARISON = SmokeTest(80, reference_address="192.0.2.1", reference_port=20000)
REFUSED = ProbeResult(False, "nothing listens", refused=frozenset({HTTP}))
TIMEOUT = ProbeResult(False, "no response", is_unanswered=True)
CLOSED = ProbeResult(False, "closed without a response", is_unanswered=True, is_closed=True)
NOT_HTTP = ProbeResult(False, "not HTTP")


def status(code):
    return ProbeResult(code < 400, f"GET /: status {code}", http_status=code)


async def start(harness, desired=TaskState.RUNNING, plan=None, **history):
    harness.executor.plan = plan or TaskHealthChecks(readiness=PORTS)
    history = PortHistory(served=(HTTP,), **history)
    await harness.put(msgspec.structs.replace(assignment(), desired_state=desired, port_history=history))


async def test_a_task_in_probation_resolves_but_gets_no_traffic():
    async with runner_harness() as harness:
        await start(harness, probation_s=5.0)
        await harness.clock.advance(4.5)
        assert (harness.status().ready, harness.status().closed_ports) == (False, (HTTP,))
        await harness.clock.advance(1.0)
        assert (harness.status().ready, harness.status().closed_ports) == (True, ())


def respond(harness, monkeypatch, old, new):
    """Return the responses of the old task, the new one and its port, which a test may change."""
    responses = {"old": old, "new": new, "port": ProbeResult(True)}

    async def probe(_task, _ports, check):
        if check.headers:
            return responses["old" if check.ports[0].address else "new"]
        return responses["port"] if check.inferred else ProbeResult(True)

    monkeypatch.setattr(harness.executor, "probe", probe)
    return responses


@pytest.mark.parametrize(
    ("old", "new", "is_ready"),
    [
        (status(200), status(500), False),
        (status(200), status(404), False),
        (status(200), TIMEOUT, False),
        (status(200), status(503), False),
        (status(200), status(302), True),
        (status(200), NOT_HTTP, True),
        (status(500), status(500), True),
        (NOT_HTTP, TIMEOUT, True),
        (TIMEOUT, TIMEOUT, True),
    ],
)
async def test_the_smoke_test_fails_only_what_the_old_task_handles(monkeypatch, old, new, is_ready):
    async with runner_harness() as harness:
        responses = respond(harness, monkeypatch, old, new)
        await start(harness, smoke_test=COMPARISON)
        await harness.clock.advance(60.0)
        assert harness.status().ready is is_ready
        if not is_ready:
            expected = f"{new.output}, but the previous version responds with {old.http_status} (host localhost)"
            assert harness.status().not_ready_reason == expected
            reason = Reason.NONE if new in (TIMEOUT, status(503)) else Reason.SMOKE_TEST_FAILED
            assert (harness.status().reason, harness.status().closed_ports) == (reason, (HTTP,))
        responses["new"] = status(200)
        await harness.clock.advance(5.0)
        assert (harness.status().ready, harness.status().closed_ports, harness.status().reason) == (True, (), "")


async def test_the_old_task_is_probed_before_stop_first_stops_it(monkeypatch):
    async with runner_harness() as harness:
        responses = respond(harness, monkeypatch, status(200), status(400))
        await start(harness, TaskState.READY, smoke_test=COMPARISON)
        assert (harness.status().state, harness.status().previous_http_status) == (TaskState.READY, 200)
        responses["old"] = TIMEOUT
        await start(harness, smoke_test=SmokeTest(80, previous_status=400))
        await harness.clock.advance(10.0)
        assert (harness.status().http_status, harness.status().reason) == (400, Reason.SMOKE_TEST_FAILED)


async def test_the_stored_status_stands_in_for_an_old_task_that_does_not_respond(monkeypatch):
    async with runner_harness() as harness:
        respond(harness, monkeypatch, TIMEOUT, status(404))
        await start(harness, smoke_test=msgspec.structs.replace(COMPARISON, previous_status=200))
        await harness.clock.advance(1.0)
        assert (harness.status().previous_http_status, harness.status().reason) == (200, Reason.SMOKE_TEST_FAILED)


async def test_a_failing_first_version_gets_traffic_once_the_user_accepts_it(monkeypatch):
    async with runner_harness() as harness:
        respond(harness, monkeypatch, None, status(500))
        await start(harness, smoke_test=SmokeTest(80, is_http=True))
        await harness.clock.advance(10.0)
        await start(harness)  # as for an outdated task, after a change of leader
        await harness.clock.advance(10.0)
        assert (harness.status().ready, harness.status().reason) == (False, Reason.SMOKE_TEST_FAILED)
        await start(harness, smoke_test=SmokeTest(80, is_http=True, only_warns=True))
        await harness.clock.advance(5.0)
        assert (harness.status().ready, harness.status().http_status) == (True, 500)


@pytest.mark.parametrize("scheme", ["https", ""])
async def test_a_first_version_that_is_slow_to_respond_is_judged_by_its_response(monkeypatch, scheme):
    async def probe(_task, _ports, check):
        if not check.headers:
            return ProbeResult(True)
        await harness.clock.sleep(min(20.0, check.timeout_s))
        return status(500) if check.timeout_s > 20.0 else TIMEOUT

    async with runner_harness() as harness:
        monkeypatch.setattr(harness.executor, "probe", probe)
        await start(harness, smoke_test=SmokeTest(80, scheme=scheme, is_http=True))
        await harness.clock.advance(30.0)
        assert (harness.status().ready, harness.status().reason) == (False, Reason.SMOKE_TEST_FAILED)


@pytest.mark.parametrize(
    ("scheme", "plan", "is_ready"),
    [("https", None, False), ("", None, True), ("https", TaskHealthChecks(HEALTH, ports=PORTS), True)],
)
async def test_a_first_version_that_never_responds_fails_only_on_a_route(monkeypatch, scheme, plan, is_ready):
    async with runner_harness() as harness:
        respond(harness, monkeypatch, None, TIMEOUT)
        await start(harness, plan=plan, smoke_test=SmokeTest(80, scheme=scheme, is_http=True))
        await harness.clock.advance(100.0)
        assert (harness.status().ready, harness.status().http_status) == (is_ready, -1)


@pytest.mark.parametrize(("previous", "is_ready"), [(0, True), (-1, True), (200, False)])
async def test_a_server_may_close_the_connection_unless_it_responded_before(monkeypatch, previous, is_ready):
    async with runner_harness() as harness:
        respond(harness, monkeypatch, None, CLOSED)
        await start(harness, smoke_test=SmokeTest(80, scheme="https", is_http=True, previous_status=previous))
        await harness.clock.advance(5.0)
        assert (harness.status().ready, harness.status().http_status) == (is_ready, -1)


async def test_a_port_that_is_not_known_to_speak_http_gets_no_request(monkeypatch):
    async with runner_harness() as harness:
        respond(harness, monkeypatch, None, status(500))
        await start(harness, smoke_test=SmokeTest(80))
        await harness.clock.advance(1.0)
        assert (harness.status().ready, harness.status().http_status) == (True, 0)


@pytest.mark.parametrize("plan", [TaskHealthChecks(HEALTH, ports=PORTS), TaskHealthChecks(readiness=TCP_CHECK)])
@pytest.mark.parametrize(("code", "is_ready"), [(404, True), (500, False)])
async def test_only_a_server_error_fails_beside_a_passing_check(monkeypatch, plan, code, is_ready):
    async with runner_harness() as harness:
        respond(harness, monkeypatch, status(200), status(code))
        await start(harness, plan=plan, smoke_test=COMPARISON)
        await harness.clock.advance(10.0)
        found = harness.status()
        assert (found.ready, bool(found.ready_since), found.closed_ports) == (is_ready, is_ready, ())
        assert (found.http_status, found.reason) == (code, "" if is_ready else Reason.SMOKE_TEST_FAILED)


async def test_the_smoke_test_of_a_healthy_task_waits_for_its_port(monkeypatch):
    async with runner_harness() as harness:
        responses = respond(harness, monkeypatch, status(200), TIMEOUT)
        responses["port"] = REFUSED
        await start(harness, plan=TaskHealthChecks(HEALTH, ports=PORTS), smoke_test=COMPARISON)
        await harness.clock.advance(100.0)
        assert (harness.status().closed_ports, harness.status().reason) == ((HTTP,), "")
        responses |= {"port": ProbeResult(True), "new": status(500)}
        await harness.clock.advance(2.0)
        assert (harness.status().ready, harness.status().reason) == (False, Reason.SMOKE_TEST_FAILED)


@pytest.mark.parametrize(
    ("listeners", "reason"),
    [
        ((), Reason.NONE),
        ((Listener("0.0.0.0", 4369, 1),), Reason.AWAITS_EXPOSED_PORT),
        ((Listener("127.0.0.1", 80, 1),), Reason.LISTENS_ELSEWHERE),
    ],
)
async def test_a_task_may_still_open_a_port_that_its_image_exposes(listeners, reason):
    async with runner_harness() as harness:
        harness.executor.probes["/"] = replace(REFUSED, listeners=listeners)
        await start(harness, plan=TaskHealthChecks(readiness=replace(PORTS, exposed=frozenset({80, 4369}))))
        await harness.clock.advance(60.0)
        assert (harness.status().closed_ports, harness.status().reason) == ((HTTP,), reason)


@pytest.mark.parametrize(("scheme", "reason"), [("https", Reason.LISTENS_ELSEWHERE), ("", Reason.NONE)])
async def test_a_task_that_serves_a_published_port_instead_of_its_route_listens_elsewhere(scheme, reason):
    async with runner_harness() as harness:
        listeners, published = (Listener("0.0.0.0", 8000, 1),), frozenset({TargetPort(8000)})
        harness.executor.probes["/"] = replace(REFUSED, listeners=listeners, listening=published)
        plan = TaskHealthChecks(readiness=replace(PORTS, ports=(HostPort(80, 80), HostPort(8000, 8000))))
        await start(harness, plan=plan, smoke_test=SmokeTest(80, scheme=scheme))
        await harness.clock.advance(10.0)
        assert (harness.status().closed_ports, harness.status().reason) == ((HTTP,), reason)


async def test_a_closed_port_is_explained_by_the_other_listeners():
    async with runner_harness() as harness:
        harness.executor.probes["/"] = replace(REFUSED, listeners=(Listener("0.0.0.0", 5000, 1),))
        await start(harness)
        await harness.clock.advance(2.0)
        assert harness.status().not_ready_reason == "nothing listens; the program listens on port 5000"
        assert harness.status().reason == Reason.LISTENS_ELSEWHERE
        harness.executor.probes["/"] = ProbeResult(True)
        await harness.clock.advance(1.0)
        assert (harness.status().ready, harness.status().message, harness.status().reason) == (True, "running", "")


@pytest.mark.parametrize(("result", "closed"), [(REFUSED, (HTTP,)), (TIMEOUT, ())])
async def test_a_healthy_task_reports_the_ports_that_refuse_connections(result, closed):
    async with runner_harness() as harness:
        harness.executor.plan, harness.executor.probes["/"] = TaskHealthChecks(HEALTH, ports=PORTS), result
        await harness.put(assignment())
        await harness.clock.advance(2.0)
        assert (harness.status().ready, harness.status().closed_ports) == (True, closed)
        harness.executor.probes["/"] = ProbeResult(True)
        await harness.clock.advance(2.0)
        assert harness.status().closed_ports == ()


@pytest.mark.parametrize(
    ("listeners", "expected"),
    [
        ([("127.0.0.11", 53), ("0.0.0.0", 443), ("0.0.0.0", 80)], ""),
        ([("0.0.0.0", 9000), ("127.0.0.1", 80)], "the program listens on 127.0.0.1:80 only: make it listen on 0.0.0.0"),
        ([("::1", 80)], "the program listens on [::1]:80 only: make it listen on 0.0.0.0"),
        ([("0.0.0.0", 5000), ("::", 5000)], "the program listens on port 5000"),
        ([("::", port) for port in range(1, 6)], "the program listens on port 1, port 2, port 3 and 2 more"),
    ],
)
def test_describe_listeners(listeners, expected):
    found = [Listener(address, port, 0) for address, port in listeners]
    assert describe_listeners(found, (HostPort(80, 20000), HostPort(443, 20001)), (HTTP,)) == expected


def site(login, target="/login"):
    """Return the responses of an application whose front page redirects, by path."""
    return {"/": replace(status(302), location=target), "/login": login}


@pytest.mark.parametrize(
    ("old", "new", "scope", "is_ready"),
    [
        (site(status(200)), site(status(500)), RedirectScope(), False),
        ({"/": status(200)}, site(status(500)), RedirectScope(), False),
        (site(TIMEOUT), site(status(500)), RedirectScope(has_worked=True), False),
        (site(status(200)), site(status(500)), None, True),
        (site(status(500)), site(status(500)), RedirectScope(), True),
        (site(status(404)), site(status(500)), RedirectScope(), True),
        (site(status(200)), site(status(404)), RedirectScope(), True),
        (site(status(200)), site(TIMEOUT), RedirectScope(), True),
        (site(status(200)), site(status(500), "/"), RedirectScope(), True),
        (site(status(200)), site(status(500), "https://sso.example/login"), RedirectScope(), True),
    ],
)
async def test_redirects_fail_only_if_they_newly_end_in_a_server_error(monkeypatch, old, new, scope, is_ready):
    async def probe(_task, _ports, check):
        return (old if check.ports[0].address else new)[check.path] if check.headers else ProbeResult(True)

    async with runner_harness() as harness:
        monkeypatch.setattr(harness.executor, "probe", probe)
        await start(harness, smoke_test=msgspec.structs.replace(COMPARISON, redirects=scope))
        await harness.clock.advance(10.0)
        found = harness.status()
        assert (found.ready, found.http_status) == (is_ready, 302 if is_ready else 500)
        assert ("after a redirect from /" in found.not_ready_reason) is not is_ready


ROUTE = SmokeTest(80, "shop.example", scheme="https", redirects=RedirectScope(other_paths=("/auth",)))
STRIPPED = SmokeTest(80, "shop.example", scheme="https", prefix="/docs", redirects=RedirectScope("/docs", (), True))
KEPT = msgspec.structs.replace(STRIPPED, redirects=RedirectScope("/docs"))


@pytest.mark.parametrize(
    ("test", "location", "path"),
    [
        (ROUTE, "login?next=%2F#top", "/login?next=%2F"),
        (ROUTE, "http://SHOP.example/login", "/login"),
        (ROUTE, "https://shop.example:443", "/"),
        (ROUTE, "/a b\xe4", "/a%20b%E4"),
        (ROUTE, "/authors", "/authors"),
        (ROUTE, "/auth/login", None),
        (ROUTE, "https://shop.example:8443/", None),
        (ROUTE, "//other.example/", None),
        (ROUTE, "http://[", None),
        (SmokeTest(80, redirects=RedirectScope()), "https://localhost/", None),
        (STRIPPED, "/login", "/login"),
        (STRIPPED, "/docs/login", "/login"),
        (KEPT, "/login", None),
        (KEPT, "login", "/login"),
    ],
)
def test_a_redirect_is_followed_while_the_same_route_would_serve_it(test, location, path):
    assert redirect_path(test, "/", location) == path
