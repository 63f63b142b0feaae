from __future__ import annotations

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck
from swarmpy.worker.health.checks import (
    HealthCheckConfig,
    HealthCheckKind,
    TaskHealthChecks,
    build_health_plan,
    with_host_ports,
)

WEB = HostPort(target=8000, port=20001)
DNS = HostPort(target=53, port=20002, transport=Transport.UDP)


def test_plan_is_empty_without_ports_and_checks() -> None:
    assert build_health_plan(ContainerSpec(), ()) == TaskHealthChecks()


def test_readiness_is_inferred_from_ports_by_default() -> None:
    readiness = build_health_plan(ContainerSpec(), (WEB, DNS)).readiness
    assert readiness is not None
    assert (readiness.kind, readiness.ports, readiness.inferred) == (HealthCheckKind.TCP, (WEB, DNS), True)


def test_explicit_check_replaces_inferred_readiness() -> None:
    http = Healthcheck(test=("HTTP", ":8000/well"), interval_s=7.0, timeout_s=2.0, retries=1)
    found = build_health_plan(ContainerSpec(healthcheck=http), (WEB,))
    assert found.readiness is None
    assert found.health is not None
    assert (found.health.kind, found.health.ports, found.health.path) == (HealthCheckKind.HTTP, (WEB,), "/well")
    assert (found.health.interval_s, found.health.timeout_s, found.health.retries) == (7.0, 2.0, 1)
    found = build_health_plan(ContainerSpec(readiness=Healthcheck(test=("TCP", ":8000"))), (WEB,))
    assert found.health is None
    assert found.readiness is not None
    assert (found.readiness.kind, found.readiness.inferred) == (HealthCheckKind.TCP, False)
    assert found.readiness.interval_s == 1.0, "a second, where nothing or 0 is said"


def test_commands_are_run_as_given_or_by_a_shell() -> None:
    found = build_health_plan(ContainerSpec(healthcheck=Healthcheck(test=("CMD", "a", "b"))), ())
    assert found.health is not None
    assert found.health.argv == ("a", "b")
    found = build_health_plan(ContainerSpec(healthcheck=Healthcheck(test=("CMD-SHELL", "a | b"))), ())
    assert found.health is not None
    assert found.health.argv == ("/bin/sh", "-c", "a | b")


def test_unset_fields_fall_back_to_the_image_then_defaults() -> None:
    image = Healthcheck(test=("CMD", "ask"), interval_s=2.0, retries=9)
    for own, expected in (
        (None, (("ask",), 2.0, 30.0, 9)),
        (Healthcheck(timeout_s=1.0), (("ask",), 2.0, 1.0, 9)),
        (Healthcheck(test=("CMD", "me"), interval_s=3.0), (("me",), 3.0, 30.0, 9)),
    ):
        found = build_health_plan(ContainerSpec(healthcheck=own), (), image=image).health
        assert found is not None
        assert (found.argv, found.interval_s, found.timeout_s, found.retries) == expected
    assert build_health_plan(ContainerSpec(healthcheck=Healthcheck(interval_s=1.0)), ()).health is None


def test_none_disables_a_check() -> None:
    found = build_health_plan(ContainerSpec(healthcheck=Healthcheck(test=("NONE",))), ())
    assert found == TaskHealthChecks()


@pytest.mark.parametrize(
    ("test", "reason"),
    [
        (("HTTP", "8000"), "not of the form :PORT"),
        (("HTTP", ":9/x"), "uses port 9, which is not a TCP target port of the service (available: 8000)"),
        (("TCP", ":53"), "uses port 53"),
        (("CMD",), "invalid healthcheck"),
        (("SHELL", "x"), "invalid healthcheck"),
    ],
)
def test_invalid_checks_are_rejected(test: tuple[str, ...], reason: str) -> None:
    with pytest.raises(SwarmError) as caught:
        build_health_plan(ContainerSpec(healthcheck=Healthcheck(test=test)), (WEB, DNS))
    assert reason in caught.value.message


def test_check_follows_the_tasks_actual_port() -> None:
    given, own = HostPort(target=8000, port=20100), HostPort(target=8000, port=8000)
    moved = with_host_ports(HealthCheckConfig(HealthCheckKind.TCP, ports=(given,)), (own,))
    assert moved.ports == (own,)
    # In a network of its own it is asked at its target port, whatever port of the node leads there.
    apart = HealthCheckConfig(HealthCheckKind.TCP, ports=(own,))
    assert with_host_ports(apart, (given,)) == apart
