"""The probation of a task without a check, and the ports of tasks that listen elsewhere."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from swarmpy.model.endpoints import HostPort, PortHistory, SmokeTest, TargetPort
from swarmpy.reasons import Reason
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.other_listeners import describe_listeners
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.machine.listening_ports import Listener
from tests.unit.worker.task.test_runner import HEALTH, assignment, runner_harness

HTTP = TargetPort(80)
PORTS = HealthCheckConfig(HealthCheckKind.TCP, ports=(HostPort(80, 80),), inferred=True)
REFUSED = ProbeResult(False, "nothing listens", refused=frozenset({HTTP}))
TIMEOUT = ProbeResult(False, "no response", is_unanswered=True)
NOT_HTTP = ProbeResult(False, "not HTTP")


def status(code):
    return ProbeResult(code < 400, f"GET /: status {code}", http_status=code)


async def start(harness, **history):
    harness.executor.plan = TaskHealthChecks(readiness=PORTS)
    await harness.put(msgspec.structs.replace(assignment(), port_history=PortHistory(served=(HTTP,), **history)))


async def test_a_task_in_probation_resolves_but_gets_no_traffic():
    async with runner_harness() as harness:
        await start(harness, probation_s=5.0)
        await harness.clock.advance(4.5)
        assert (harness.status().ready, harness.status().closed_ports) == (False, (HTTP,))
        await harness.clock.advance(1.0)
        assert (harness.status().ready, harness.status().closed_ports) == (True, ())


@pytest.mark.parametrize(
    ("old", "new", "is_ready"),
    [
        (status(200), status(500), False),
        (status(404), status(502), False),
        (status(200), TIMEOUT, False),
        (status(200), status(404), True),
        (status(200), status(503), True),
        (status(200), NOT_HTTP, True),
        (status(500), status(500), True),
        (NOT_HTTP, TIMEOUT, True),
        (TIMEOUT, TIMEOUT, True),
    ],
)
async def test_the_smoke_test_fails_only_what_the_old_task_handles(monkeypatch, old, new, is_ready):
    responses = {"192.0.2.1": old, "": new}

    async def probe(_task, _ports, check):
        return responses[check.ports[0].address] if check.kind is HealthCheckKind.HTTP else ProbeResult(True)

    async with runner_harness() as harness:
        monkeypatch.setattr(harness.executor, "probe", probe)
        await start(harness, smoke_test=SmokeTest(80, reference_address="192.0.2.1", reference_port=20000))
        await harness.clock.advance(60.0)
        assert harness.status().ready is is_ready
        if not is_ready:
            expected = f"{new.output}, but the previous version responds with {old.http_status}"
            assert (harness.status().not_ready_reason, harness.status().closed_ports) == (expected, (HTTP,))
        responses[""] = status(200)
        await harness.clock.advance(5.0)
        assert harness.status().ready


@pytest.mark.parametrize("later", [status(500), TIMEOUT, NOT_HTTP])
async def test_a_failed_smoke_test_is_not_passed_by_a_later_failure_of_the_old_task(monkeypatch, later):
    responses = {"192.0.2.1": status(200), "": status(500)}

    async def probe(_task, _ports, check):
        return responses[check.ports[0].address] if check.kind is HealthCheckKind.HTTP else ProbeResult(True)

    async with runner_harness() as harness:
        monkeypatch.setattr(harness.executor, "probe", probe)
        await start(harness, smoke_test=SmokeTest(80, reference_address="192.0.2.1", reference_port=20000))
        await harness.clock.advance(10.0)
        responses["192.0.2.1"] = later
        await harness.clock.advance(10.0)
        assert (harness.status().ready, harness.status().reason) == (False, Reason.SMOKE_TEST_FAILED)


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
