"""Tests of when a ready task is trusted to replace its predecessor."""

from __future__ import annotations

from typing import Any

import pytest

from swarmpy.manager.orchestrator.service_context import Observations, ServiceContext
from swarmpy.manager.store.tables import SERVICE_VERSIONS
from swarmpy.model.networking.endpoints import ServicePort, Transport
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from tests.support.cluster import service_spec
from tests.support.planning import FakeTransaction

NOW = 10_000.0
TCP, UDP = (ServicePort(target=53, transport=transport) for transport in (Transport.TCP, Transport.UDP))
ASKED, OFF = Healthcheck(test=("CMD", "true")), Healthcheck(test=("NONE",))


def context(*ports: ServicePort, **container: Any) -> ServiceContext:
    task = TaskSpec(container=ContainerSpec(**container))
    version = ServiceVersion(id=version_id("web", 1), service_id="web", number=1, name="web", task=task, ports=ports)
    service, tables = Service(id="web", spec=service_spec()), FakeTransaction()
    tables.create(SERVICE_VERSIONS, version)
    return ServiceContext(lambda: tables, service, NOW, Observations.none(service))


@pytest.mark.parametrize(
    ("judged", "proven_at"),
    [
        (context(), NOW + 5),
        (context(UDP), NOW + 5),
        (context(healthcheck=OFF), NOW + 5),
        (context(TCP), 0),
        (context(healthcheck=ASKED), 0),
        (context(readiness=ASKED), 0),
    ],
)
def test_task_with_a_probe_is_trusted_once_ready(judged: ServiceContext, proven_at: float) -> None:
    task = Task(id="t", service_id="web", spec_version=1, slot=1, state=TaskState.RUNNING, ready=True, ready_since=NOW)
    assert judged.trusted_at(task) == proven_at


def test_fast_worker_clock_does_not_delay_trust() -> None:
    task = Task(id="t", service_id="web", spec_version=1, slot=1, created_at=NOW - 20, ready_since=NOW + 3600)
    assert context().trusted_at(task) == NOW - 15
