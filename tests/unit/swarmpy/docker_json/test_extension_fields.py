"""swarmpy's extension fields of services, with clients that know only Docker's fields."""

from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.docker_json.extension_fields import preserve_extension_fields, published_ports, to_docker_spec
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import service_document, spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.engine_api.redaction import SERVICE_SPEC_VIEW
from swarmpy.engine_api.service_updates import restricted_update
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, ServicePort
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY, RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    EXPLICIT_ROOT,
    ContainerSpec,
    EndpointSpec,
    FileReference,
    Placement,
    PortSpec,
    Schedule,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import ModeKind, PlacementStrategy, Runtime, UpdateState, VolumeAffinity
from swarmpy.model.workload.service import Endpoint, Service, UpdateStatus
from swarmpy.util.template.optional_fields import with_zero_values
from tests.unit.swarmpy.docker_json.test_requests import WHOLE


def _as_docker_knows_it(document: dict[str, Any]) -> dict[str, Any]:
    """Return a spec as a client sends it back that has read it into the types of Docker's API."""
    document = json.loads(json.dumps(to_docker_spec(with_zero_values(document))))
    container = document["TaskTemplate"]["ContainerSpec"]
    for name in ("DrainTimeout", "Readiness"):
        container.pop(name, None)
    for row in (*container.get("Secrets", ()), *container.get("Configs", ())):
        row.pop("SecretVersion", None)
        row.pop("ConfigVersion", None)
    for name in ("Strategy", "VolumeAffinity"):
        document["TaskTemplate"]["Placement"].pop(name, None)
    document.pop("Backup", None)
    for port in document["EndpointSpec"]["Ports"]:
        port.pop("Address", None)
        port.pop("ProxyProtocol", None)
    document["Mode"].pop("Schedule", None)
    return document


@pytest.mark.parametrize(
    "spec",
    [
        WHOLE,
        ServiceSpec(
            name="edge",
            task=TaskSpec(
                container=ContainerSpec(image="a", secrets=(FileReference("key", payload="4f.2"),)),
                placement=Placement(strategy=PlacementStrategy.BINPACK),
            ),
            endpoint=EndpointSpec(
                ports=(
                    PortSpec(9000, publish=False),
                    PortSpec(80, published=80, address="127.0.0.1", proxy_protocol=2, app_protocol=AppProtocol.HTTP),
                )
            ),
        ),
        ServiceSpec(
            name="db",
            task=TaskSpec(
                container=ContainerSpec(image="a"), placement=Placement(volume_affinity=VolumeAffinity.REQUIRE)
            ),
            backup=BackupPolicy(schedule="@hourly"),
        ),
        ServiceSpec(name="job", mode=ServiceMode(kind=ModeKind.GLOBAL_JOB, schedule=Schedule(cron="0 3 * * *"))),
    ],
    ids=lambda spec: spec.name,
)
def test_docker_client_update_preserves_extension_fields(spec: ServiceSpec) -> None:
    body = JsonObject(_as_docker_knows_it(spec_document(spec)))
    for port in body.get_object("EndpointSpec").get_objects(
        "Ports"
    ):  # others cannot be read by clients with strict types
        assert (port.get_str("Protocol") in ("tcp", "udp"), port.get_str("PublishMode") in ("ingress", "host")) == (
            True,
            True,
        )
    assert preserve_extension_fields(parse_service_request(body), spec, body) == spec


def test_services_profile_changes_only_image_replicas_and_force() -> None:
    body = SERVICE_SPEC_VIEW(_as_docker_knows_it(spec_document(WHOLE)))
    assert restricted_update(JsonObject(body), WHOLE) == WHOLE
    task = {**body["TaskTemplate"], "ForceUpdate": 9}
    task["ContainerSpec"] = {**task["ContainerSpec"], "Image": "web:2"}
    changed = {**body, "TaskTemplate": task, "Mode": {"replicated": {"replicas": 7}}}
    found = restricted_update(JsonObject(changed), WHOLE)
    assert found is not None
    assert (found.task.container.image, found.task.force_update, found.mode.replicas) == ("web:2", 9, 7)
    assert found.task.container.env == WHOLE.task.container.env
    task["ContainerSpec"]["Command"] = ["cat"]
    assert restricted_update(JsonObject(changed), WHOLE) is None


HIDDEN = PortSpec(9000, publish=False)
LOCAL = PortSpec(80, published=8080, address="127.0.0.1", app_protocol=AppProtocol.HTTP)


@pytest.mark.parametrize(
    ("rows", "ports"),
    [
        ([{"TargetPort": 80, "PublishedPort": 8080, "Address": "127.0.0.1"}], (HIDDEN, LOCAL)),
        ([{"TargetPort": 80, "PublishedPort": 8081}], (HIDDEN, replace(LOCAL, published=8081))),
        (
            [{"TargetPort": 80, "PublishedPort": 8081}, {"TargetPort": 80, "PublishedPort": 8080}],
            (HIDDEN, PortSpec(80, published=8081), LOCAL),
        ),
        ([{"TargetPort": 9000, "PublishedPort": 9000}], (PortSpec(9000, published=9000),)),
        ([], (HIDDEN,)),
    ],
    ids=["sent as shown", "another number", "one more", "now published", "withdrawn"],
)
def test_changed_ports_keep_extension_fields(rows: list[object], ports: tuple[PortSpec, ...]) -> None:
    before = ServiceSpec(name="web", endpoint=EndpointSpec(ports=(HIDDEN, LOCAL)))
    body = JsonObject({"Name": "web", "EndpointSpec": {"Ports": rows}})
    assert preserve_extension_fields(parse_service_request(body), before, body).endpoint.ports == ports


def test_a_port_keeps_its_allow_list_when_its_target_changes() -> None:
    before = ServiceSpec(name="web", endpoint=EndpointSpec(ports=(PortSpec(80, published=80, allow=("private",)),)))
    body = JsonObject({"EndpointSpec": {"Ports": [{"TargetPort": 90, "PublishedPort": 80}]}})
    (port,) = preserve_extension_fields(parse_service_request(body), before, body).endpoint.ports
    assert (port.target, port.allow) == (90, ("private",))


def test_a_file_that_omits_restrictions_lifts_none() -> None:
    endpoint = EndpointSpec(ports=(PortSpec(80, published=80, allow=("private",)),))
    before = ServiceSpec(name="web", endpoint=endpoint, routes=(RouteSpec("a.example", 80, basic_auth="users"),))
    body = JsonObject({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}})
    spec = preserve_extension_fields(parse_service_request(body), before, body)
    assert (spec.endpoint, spec.routes) == (endpoint, before.routes)


@pytest.mark.parametrize(("sent", "expected"), [("0", EXPLICIT_ROOT), ("33", "33")])
def test_an_explicit_root_owner_is_shown_as_0_and_survives_an_update(sent: str, expected: str) -> None:
    secret = FileReference("key", target="key", uid=EXPLICIT_ROOT, mode=0o400)
    before = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web", secrets=(secret,))))
    document = _as_docker_knows_it(spec_document(before))
    file = document["TaskTemplate"]["ContainerSpec"]["Secrets"][0]["File"]
    assert file["UID"] == "0"
    file["UID"] = sent
    body = JsonObject(document)
    (kept,) = preserve_extension_fields(parse_service_request(body), before, body).task.container.secrets
    assert kept.uid == expected


def test_client_can_set_http_load_balancing() -> None:
    before = ServiceSpec(name="web", endpoint=EndpointSpec(ports=(PortSpec(80, published=80),)))
    body = JsonObject({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80, "Protocol": "http"}]}})
    (port,) = preserve_extension_fields(parse_service_request(body), before, body).endpoint.ports
    assert port.app_protocol is AppProtocol.HTTP


def test_process_service_has_an_empty_image() -> None:
    """Swarmpit and scripts take the name apart, and fail with the whole list where there is none."""
    document = to_docker_spec(spec_document(ServiceSpec(name="a", task=TaskSpec(runtime=Runtime.PROCESS))))
    assert document["TaskTemplate"]["ContainerSpec"]["Image"] == ""
    assert parse_service_request(JsonObject(document)).task.container.image == ""


def test_unpublished_port_is_shown_as_such_everywhere() -> None:
    """Portainer sends back the ports that a service was given, and would publish it."""
    given = Endpoint(
        ports=(ServicePort(9000), ServicePort(80, published=30000), ServicePort(53, mode=PublishMode.HOST))
    )
    ports = service_document(Service(id="a", spec=WHOLE, endpoint=given))["Endpoint"]["Ports"]
    assert [port["PublishMode"] for port in ports] == ["none", "ingress", "host"]
    assert [port["TargetPort"] for port in published_ports(ports)] == [80, 53]


def test_stale_update_status_is_hidden() -> None:
    """`docker service scale` would take it that its own change is complete, and not wait."""
    status = UpdateStatus(state=UpdateState.COMPLETED, started_at=5.0, message="update completed")
    updated = Service(id="a", spec=WHOLE, updated_at=5.0, update_status=status)
    assert service_document(updated)["UpdateStatus"]["State"] == "completed"
    assert "UpdateStatus" not in service_document(replace(updated, updated_at=6.0))


@pytest.mark.parametrize("version", [0, 1])
def test_pinned_template_version_stays_a_template(version: int) -> None:
    former = FileReference("site", payload="4f.1", is_template=True)
    before = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a", configs=(former,))))
    body = json.loads(json.dumps(to_docker_spec(spec_document(before))))
    body["TaskTemplate"]["ContainerSpec"]["Configs"][0]["ConfigVersion"] = version
    fields = JsonObject(body)
    assert preserve_extension_fields(parse_service_request(fields), before, fields).task.container.configs == (former,)


def test_policies_survive_an_update_by_docker_and_are_removed_by_empty_objects():
    before = ServiceSpec(
        name="web",
        release=RolloutPolicy(canary_tasks=1, before_update=UpdateHook(("migrate",))),
        autoscaling=AutoscalingPolicy(min_replicas=1, max_replicas=5, cpu_ratio=0.7, idle_after_s=60.0),
    )

    def policies_after(document):
        body = JsonObject(document)
        spec = preserve_extension_fields(parse_service_request(body), before, body)
        return spec.release, spec.autoscaling

    assert policies_after({"Name": "web"}) == (before.release, before.autoscaling)
    assert policies_after(spec_document(before)) == (before.release, before.autoscaling)
    assert policies_after({"Name": "web", "Release": {}, "Autoscaling": {}}) == (DEFAULT_ROLLOUT_POLICY, None)
    assert restricted_update(JsonObject({"Name": "web"}), before) == before
    assert restricted_update(JsonObject({"Release": {"BeforeUpdate": {"Command": ["other"]}}}), before) is None


@pytest.mark.parametrize(
    ("stored", "sent", "expected"),
    [
        ("docker.io/library/shop:1", "shop:1", "docker.io/library/shop:1"),
        ("nginx", "nginx:latest", "nginx"),
        ("nginx", "nginx:1.27", "nginx:1.27"),
        ("nginx", "Not A Name", "Not A Name"),
    ],
)
def test_another_spelling_of_the_same_image_is_no_change(stored: str, sent: str, expected: str) -> None:
    before, requested = (ServiceSpec(task=TaskSpec(container=ContainerSpec(image=one))) for one in (stored, sent))
    assert preserve_extension_fields(requested, before, JsonObject({})).task.container.image == expected
