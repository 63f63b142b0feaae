"""`ContainerSpec.Privileges` of services: parsing, display, and updates by clients that do not know it."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from swarmpy.docker_json.extension_fields import preserve_extension_fields, to_docker_spec
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import ContainerSpec, DeviceMapping, Isolation, ServiceSpec, TaskSpec

PROFILE = '{"defaultAction":"SCMP_ACT_ALLOW"}'
CUSTOM = {"Mode": "custom", "Profile": base64.b64encode(PROFILE.encode()).decode()}


def body(privileges: Any) -> JsonObject:
    return JsonObject({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1", "Privileges": privileges}}})


def service(isolation: Isolation) -> ServiceSpec:
    return ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web:1", isolation=isolation)))


@pytest.mark.parametrize(
    ("privileges", "isolation"),
    [
        ({"NoNewPrivileges": True}, Isolation(no_new_privileges=True)),
        ({"NoNewPrivileges": False, "Seccomp": CUSTOM}, Isolation(seccomp=PROFILE)),
        ({"NoNewPrivileges": False, "Seccomp": {"Mode": "unconfined"}}, Isolation(seccomp="unconfined")),
        ({"NoNewPrivileges": False, "AppArmor": {"Mode": "disabled"}}, Isolation(apparmor="unconfined")),
    ],
)
def test_privileges_round_trip(privileges: Any, isolation: Isolation) -> None:
    assert parse_service_request(body(privileges)) == service(isolation)
    shown = to_docker_spec(spec_document(service(isolation)))["TaskTemplate"]["ContainerSpec"]
    assert shown["Privileges"] == privileges


def test_default_privileges_are_omitted() -> None:
    usual = {"Seccomp": {"Mode": "default"}, "AppArmor": {}, "NoNewPrivileges": False, "CredentialSpec": None}
    assert parse_service_request(body(usual)) == service(Isolation())
    assert "Privileges" not in to_docker_spec(spec_document(service(Isolation())))["TaskTemplate"]["ContainerSpec"]


@pytest.mark.parametrize(
    ("privileges", "words"),
    [
        ({"Seccomp": {"Mode": "strict"}}, "is not one of default, unconfined, custom"),
        ({"Seccomp": {"Mode": "custom"}}, "custom mode requires a profile"),
        ({"Seccomp": {"Mode": "custom", "Profile": "{}"}}, "is not base64-encoded JSON"),
        ({"Seccomp": {"Mode": "custom", "Profile": "\u00e9"}}, "is not base64-encoded JSON"),
        ({"AppArmor": {"Mode": "web"}}, "is not one of default, disabled"),
    ],
)
def test_invalid_privileges_are_rejected(privileges: Any, words: str) -> None:
    with pytest.raises(SwarmError, match=words):
        parse_service_request(body(privileges))


@pytest.mark.parametrize(
    ("privileges", "isolation"),
    [
        ({"CredentialSpec": None, "SELinuxContext": None}, {"no_new_privileges": True, "apparmor": "web"}),
        ({"NoNewPrivileges": False}, {"apparmor": "web"}),
        (
            {"NoNewPrivileges": True, "AppArmor": {"Mode": "disabled"}},
            {"no_new_privileges": True, "apparmor": "unconfined"},
        ),
        (None, {}),
    ],
    ids=["a client that does not know them", "taken back", "changed", "none asked for"],
)
def test_update_changes_only_fields_that_the_client_knows(privileges: Any, isolation: dict[str, Any]) -> None:
    device = (DeviceMapping("/dev/fuse"),)
    before = service(Isolation(devices=device, no_new_privileges=True, apparmor="web"))
    asked = body(privileges)
    changed = preserve_extension_fields(parse_service_request(asked), before, asked)
    assert changed.task.container.isolation == Isolation(devices=device, **isolation)


def test_sending_back_inspect_output_changes_nothing() -> None:
    before = service(Isolation(no_new_privileges=True, seccomp=PROFILE, apparmor="web", shm_bytes=1 << 20))
    back = JsonObject(json.loads(json.dumps(to_docker_spec(spec_document(before)))))
    assert preserve_extension_fields(parse_service_request(back), before, back) == before
