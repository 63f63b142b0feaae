"""Table cell formatting for services and tasks."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.cli.output.summaries import (
    format_host_ports,
    format_published_ports,
    format_replicas,
    image_or_command,
    image_or_command_header,
    task_status_reason,
)
from swarmpy.cli.output.tasks import format_current_state
from swarmpy.client.service_results import ServiceStatus
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.networking.endpoints import AppProtocol, HostPort, PublishMode, ServicePort, Transport
from swarmpy.model.spec.service_spec import ContainerSpec, Placement, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.workload.service import Endpoint, Service
from swarmpy.model.workload.task import Task

IMAGE = TaskSpec(container=ContainerSpec(image="nginx:1"))
PROCESS = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=("sh", "-c"), args=("sleep 1; " * 9,)))


def test_image_cell_shows_image_or_command() -> None:
    assert image_or_command(IMAGE) == "nginx:1"
    assert image_or_command(PROCESS).endswith("…")
    assert len(image_or_command(PROCESS)) == 40
    assert image_or_command(PROCESS, no_trunc=True) == "sh -c '" + "sleep 1; " * 9 + "'"


@pytest.mark.parametrize(
    ("templates", "header"),
    [([], "IMAGE"), ([IMAGE], "IMAGE"), ([PROCESS], "COMMAND"), ([IMAGE, PROCESS], "IMAGE/COMMAND")],
)
def test_image_header_depends_on_runtimes(templates: list[TaskSpec], header: str) -> None:
    assert image_or_command_header(templates) == header


def test_replicas_cell_shows_readiness_and_per_node_limit() -> None:
    service = Service(id="s", spec=ServiceSpec(task=TaskSpec(placement=Placement(max_replicas=2))))
    assert format_replicas(service, ServiceStatus(desired=3, running=3, ready=1)) == "3/3 (1 ready, max 2 per node)"
    assert format_replicas(service, ServiceStatus(desired=3, running=3, ready=1), ready=False) == "3/3 (max 2 per node)"
    assert format_replicas(Service(id="s", spec=ServiceSpec()), ServiceStatus(desired=3, running=2, ready=2)) == "2/3"


def test_service_ports_include_only_ingress_ports() -> None:
    ports = (
        ServicePort(target=8000, published=80, app_protocol=AppProtocol.HTTP),
        ServicePort(target=53, published=5353, transport=Transport.UDP),
        ServicePort(target=9000, published=90, mode=PublishMode.HOST),
        ServicePort(target=7000),
    )
    service = Service(id="s", spec=ServiceSpec(), endpoint=Endpoint(ports=ports))
    assert format_published_ports(service) == "*:80->8000/http, *:5353->53/udp"


def test_task_shows_ports_when_running_and_reason_otherwise() -> None:
    task = Task(
        id="t",
        service_id="s",
        spec_version=1,
        slot=1,
        state=TaskState.RUNNING,
        ready=True,
        host_ports=(HostPort(target=1, port=2, address="0.0.0.0"), HostPort(target=3, port=20004)),
    )
    ports = (ServicePort(target=1, published=2, mode=PublishMode.HOST), ServicePort(target=3, published=4))
    service = Service(id="s", spec=ServiceSpec(), endpoint=Endpoint(ports=ports))
    assert (format_host_ports(task, service), task_status_reason(task)) == ("*:2->1/tcp", "")
    there = msgspec.structs.replace(task, host_ports=(HostPort(target=1, port=2, address="10.0.0.5"),))
    assert format_host_ports(there, service) == "10.0.0.5:2->1/tcp"
    changes: list[tuple[dict[str, object], str]] = [
        ({"ready": False, "not_ready_reason": "connection refused"}, "connection refused"),
        ({"state": TaskState.PREPARING, "ready": False, "not_ready_reason": "no answer"}, "no answer"),
        ({"state": TaskState.FAILED, "error": "exit status 1"}, "exit status 1"),
        ({"state": TaskState.PENDING, "pending_reason": "no suitable node"}, "no suitable node"),
        ({"desired_state": TaskState.SHUTDOWN, "desired_reason": "node w1 is down"}, "node w1 is down"),
    ]
    for change, reason in changes:
        assert task_status_reason(msgspec.structs.replace(task, **change)) == reason
    assert format_host_ports(msgspec.structs.replace(task, state=TaskState.FAILED), service) == ""


def test_timestamps_are_utc_with_microseconds() -> None:
    assert format_timestamp(0) == ""
    assert format_timestamp(1_700_000_000.25) == "2023-11-14T22:13:20.250000Z"


@pytest.mark.parametrize(
    ("since_s", "said"), [(0.3, "Running less than a second ago"), (70.0, "Running about a minute ago")]
)
def test_current_state_includes_its_age(since_s: float, said: str) -> None:
    task = Task(id="t", service_id="s", spec_version=1, slot=1, state=TaskState.RUNNING, status_at=1000.0)
    assert format_current_state(task, 1000.0 + since_s) == said
