"""The hosts of an HTTP check, and checks that another task may have responded to."""

import pytest

from swarmpy.model.workload.check_context import CheckContext
from swarmpy.worker.health.check_runner import CheckRunner
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.machine.listening_ports import Listener


@pytest.mark.parametrize(
    ("statuses", "hosts", "output"),
    [
        ({"": 200, "shop": 404}, ["", ""], "200"),
        ({"": 400, "shop": 200}, ["", "shop", "shop"], "200"),
        ({"": 0, "shop": 200}, ["", "shop", "shop"], "200"),
        ({"": 503, "shop": 301}, ["", ""], "503"),
        ({"": 400, "shop": 500}, ["", "shop"] * 2, "500 (host shop)"),
        ({"": 400, "shop": 404}, ["", "shop"] * 2, "400; 404 (host shop)"),
    ],
)
async def test_the_host_of_a_route_is_used_only_if_the_address_is_rejected(statuses, hosts, output):
    sent = []

    async def probe(check):
        sent.append(dict(check.headers).get("Host", ""))
        status = statuses[sent[-1]]
        return ProbeResult(0 < status < 400, str(status), http_status=status, is_unanswered=not status)

    runner = CheckRunner(HealthCheckConfig(HealthCheckKind.HTTP), probe, lambda: CheckContext(("https://shop",)))
    assert [(await runner.run()).output for _ in range(2)] == [output] * 2
    assert sent == hosts


@pytest.mark.parametrize(
    ("command", "address", "port", "passed"),
    [
        ("curl web:8000", "10.0.1.5", 8000, True),
        ("curl web:8000", "0.0.0.0", 9000, False),
        ("curl web:8000", "127.0.0.1", 8000, False),
        ("curl web:$PORT", "::", 9000, True),
        ("curl web:$PORT", "127.0.0.11", 53, False),
    ],
)
async def test_a_check_by_the_services_name_counts_only_if_the_new_task_listens(command, address, port, passed):
    async def probe(check):
        return ProbeResult(bool(check.argv), listeners=(Listener(address, port, 1),))

    check = HealthCheckConfig(HealthCheckKind.SHELL, ("/bin/sh", "-c", command))
    assert (await CheckRunner(check, probe, lambda: CheckContext(previous_ports=(8000,))).run()).passed is passed
    assert (await CheckRunner(check, probe, lambda: None).run()).passed
