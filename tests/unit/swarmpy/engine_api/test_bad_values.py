"""Invalid values are rejected with a client error before anything starts, and ignored fields cause a warning."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from swarmpy.docker_json.container_request import parse_container_request
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.network_request import network_warnings
from swarmpy.docker_json.service_request import service_warnings
from swarmpy.model.spec.container import ContainerStatus
from swarmpy.model.validate import validate_container
from tests.unit.swarmpy.engine_api.test_containers import Node, http, node, said

__all__ = ["http", "node"]  # fixtures


@pytest.mark.parametrize(
    ("call", "body"),
    [
        ("POST /containers/web/resize?h=-1&w=10", {}),
        ("POST /containers/web/resize?h=1", {}),
        (f"GET /containers/json?limit={'9' * 400}", {}),
        ("POST /containers/web/attach?stream=1&detachKeys=ctrl-A,a", {}),
        ("GET /events?until=inf", {}),
        ("GET /images/box/get?platform=linux", {}),
        ("POST /containers/web/exec", {"Cmd": ["sh"], "DetachKeys": "nonsense"}),
        ("POST /containers/web/exec", {"Cmd": ["sh"], "ConsoleSize": [1]}),
        ("POST /containers/web/exec", {"Cmd": ["sh"], "ConsoleSize": [-1, 80]}),
        ("POST /containers/web/exec", {"Cmd": ["sh"], "WorkingDir": "relative"}),
        ("POST /containers/create", {"Image": "box", "HostConfig": {"Annotations": ["a"]}}),
        ("POST /containers/create", {"Image": "box", "HostConfig": {"ConsoleSize": [70_000, 1]}}),
        ("POST /containers/create", {"Image": "box", "HostConfig": {"Isolation": "hyperv"}}),
    ],
    ids=lambda value: str(value)[:50],
)
async def test_invalid_value_is_a_400(node: Node, http: TestClient[Any, Any], call: str, body: dict[str, Any]) -> None:
    node.is_in(ContainerStatus.RUNNING)
    assert (await said(http, *call.split(), **body))[0] == 400


async def test_exec_resize_needs_a_valid_size_and_a_live_command(node: Node, http: TestClient[Any, Any]) -> None:
    node.is_in(ContainerStatus.RUNNING)
    path = f"/exec/{(await said(http, 'POST', '/containers/web/exec', Cmd=['sh'], Tty=True))[1]['Id']}"
    for query, status in {"h=-1&w=1": 400, "h=1": 400, "h=24&w=80": 200}.items():
        assert (await said(http, "POST", f"{path}/resize?{query}"))[0] == status
    await said(http, "POST", f"{path}/start", Detach=True)
    assert node.containers.asked[-1]["size"] == (80, 24)
    assert (await said(http, "POST", f"{path}/resize?h=24&w=80"))[0] == 409


def test_negative_restart_count_is_invalid() -> None:
    policy = {"Name": "on-failure", "MaximumRetryCount": -2}
    config = parse_container_request(JsonObject({"Image": "box", "HostConfig": {"RestartPolicy": policy}})).config
    assert ["cannot be negative" in problem.message for problem in validate_container(config)] == [True]


@pytest.mark.parametrize("user", ["7777:", ":7777"])
def test_user_or_group_may_be_empty(user: str) -> None:
    assert validate_container(parse_container_request(JsonObject({"Image": "box", "User": user})).config) == []


@pytest.mark.parametrize("host", [{"Annotations": {"a": "b"}}, {"StorageOpt": {"size": "1G"}}, {"KernelMemory": 9}])
def test_ignored_container_field_causes_a_warning(host: dict[str, Any]) -> None:
    [warning] = parse_container_request(JsonObject({"Image": "box", "HostConfig": host})).warnings
    assert next(iter(host)) in warning


def test_ignored_service_and_network_fields_cause_a_warning() -> None:
    reserved = {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu", "Value": "UUID1"}}]}
    [warning] = service_warnings(JsonObject({"TaskTemplate": {"Resources": {"Reservations": reserved}}}))
    assert "gpu=UUID1 reserves any one gpu" in warning
    assert len(network_warnings(JsonObject({"EnableIPv4": False, "IPAM": {"Driver": "dhcp"}}))) == 2
