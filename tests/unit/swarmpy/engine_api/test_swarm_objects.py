"""Swarm object endpoints, against a fake cluster."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from msgspec.structs import replace

from swarmpy.client import Client
from swarmpy.client.networks import Networks
from swarmpy.engine_api.call import NO_HEADERS, EngineState
from swarmpy.engine_api.server import make_app, make_runner
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.service import UpdateStatus
from tests.support.control import FakeCluster, fake_id
from tests.support.control_server import FakeServer


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[FakeCluster]:
    fake = FakeCluster()
    with FakeServer(fake, tmp_path):
        yield fake


class Server(TestServer):
    """Reads requests as the real one does."""

    async def _make_runner(self, **_: Any) -> web.AppRunner:
        return make_runner(self.app, 60.0)


class Api:
    """Docker's API of a node; an answer is its status and what it says."""

    def __init__(self, http: TestClient[Any, Any]) -> None:
        self._http = http

    async def __call__(self, call: str, headers: Mapping[str, str] = NO_HEADERS, **body: Any) -> Any:
        method, path = call.split(" ", 1)
        async with self._http.request(method, path, json=body or None, headers=headers) as response:
            text = await response.text()
        document = json.loads(text) if text else None
        if response.status >= 400:
            assert document is not None, "a refusal says why"
            return response.status, document["message"]
        return response.status, document


@pytest.fixture
async def api(cluster: FakeCluster, tmp_path: Path) -> AsyncIterator[Api]:
    async with (
        Client.connect(state_dir=tmp_path, timeout_s=5.0) as client,
        TestClient(Server(make_app(EngineState(client, tmp_path)))) as http,
    ):
        yield Api(http)


async def make_web(api: Api, **fields: Any) -> str:
    asked = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}, **fields}
    status, made = await api("POST /services/create", **asked)
    assert status == 201, made
    return str(made["ID"])


async def test_service_is_shown_as_submitted(api: Api) -> None:
    """Terraform would undo what it did not write: an update at each run."""
    check = {"Test": ["CMD", "true"], "Interval": 5_000_000_000}
    container = {"Image": "web:1", "Healthcheck": check}
    template = {"ContainerSpec": container, "Resources": {"Limits": {"MemoryBytes": 9_000_000}}}
    usual = {"Parallelism": 1, "Order": "stop-first"}
    await api("POST /services/create", Name="a", TaskTemplate=template, UpdateConfig=usual)
    _, one = await api("GET /services/a")
    assert one["Spec"]["UpdateConfig"] == {**one["Spec"]["UpdateConfig"], **usual}
    assert "RollbackConfig" not in one["Spec"]
    assert one["Spec"]["TaskTemplate"]["ContainerSpec"]["Healthcheck"] == check
    assert "Window" not in one["Spec"]["TaskTemplate"]["RestartPolicy"]
    assert one["Spec"]["TaskTemplate"]["Resources"] == template["Resources"]
    assert one["Spec"]["TaskTemplate"]["Placement"] == {}
    assert (await api("GET /services"))[1] == [one]
    _, whole = await api("GET /services/a?insertDefaults=true")
    assert whole["Spec"]["RollbackConfig"]["Order"] == "stop-first"
    assert (await api(f"POST /services/a/update?version={one['Version']['Index']}", **one["Spec"]))[0] == 200
    assert (await api("GET /services/a"))[1]["Spec"] == one["Spec"]


@pytest.mark.parametrize("kind", ["config", "secret"])
async def test_config_and_secret_label_updates_require_a_version(api: Api, kind: str) -> None:
    _, made = await api(f"POST /{kind}s/create", Name="f", Data="YWJj")
    path = f"/{kind}s/{made['ID']}"
    version = (await api(f"GET {path}"))[1]["Version"]["Index"]
    status, words = await api(f"POST {path}/update", Name="f", Labels={"a": "b"})
    assert (status, words.partition(":")[0]) == (400, f"invalid {kind} version ''")
    assert (await api(f"POST {path}/update?version={version}", Name="f", Labels={"a": "b"}, Data="YWJj"))[0] == 200
    _, shown = await api(f"GET {path}")
    assert shown["Spec"]["Labels"] == {"a": "b"}
    status, words = await api(f"POST {path}/update?version={version}", Name="f", Labels={"a": "c"})
    assert (status, words) == (500, "rpc error: code = Unknown desc = update out of sequence")
    now = shown["Version"]["Index"]
    status, words = await api(f"POST {path}/update?version={now}", Name="g", Labels={"a": "c"})
    assert (status, "only updates to Labels are allowed" in words) == (400, True)


async def test_config_list_includes_data(api: Api) -> None:
    await api("POST /configs/create", Name="f", Data="YWJj")
    await api("POST /configs/create", Name="f2", Data="eHl6")
    _, rows = await api("GET /configs")
    assert {row["Spec"]["Name"]: row["Spec"]["Data"] for row in rows} == {"f": "YWJj", "f2": "eHl6"}
    _, rows = await api('GET /configs?filters={"names":["f"]}')
    assert [row["Spec"]["Name"] for row in rows] == ["f"], "names are whole ones, a name begins one"
    assert len((await api('GET /configs?filters={"name":["f"]}'))[1]) == 2


@pytest.mark.parametrize("kind", ["config", "secret"])
async def test_invalid_base64_uses_docker_message(api: Api, kind: str) -> None:
    for data, place in {"not base64": 3, "YWJjZ": 4}.items():
        status, words = await api(f"POST /{kind}s/create", Name="f", Data=data)
        assert (status, words) == (400, f"illegal base64 data at input byte {place} of Data")
    assert (await api(f"POST /{kind}s/create", Name="f", Data="YW\nJj\n"))[0] == 201


async def test_a_node_shows_all_its_drivers(api: Api) -> None:
    _, (node, *_) = await api("GET /nodes")
    plugins = {(one["Type"], one["Name"]) for one in node["Description"]["Engine"]["Plugins"]}
    assert {("Network", "overlay"), ("Log", "json-file"), ("Volume", "local")} <= plugins
    assert (await api(f"GET /nodes/{node['ID']}"))[1]["Description"] == node["Description"]


async def test_duplicate_name_returns_409(api: Api) -> None:
    await make_web(api)
    task = {"ContainerSpec": {"Image": "web:1"}}
    assert await api("POST /services/create", Name="web", TaskTemplate=task) == (409, "service web already exists")
    await api("POST /configs/create", Name="f", Data="YWJj")
    assert await api("POST /configs/create", Name="f", Data="eHl6") == (409, "config f already exists")


async def test_task_filter_for_unknown_object_returns_404(api: Api) -> None:
    service_id = await make_web(api)
    for filters in (
        {"service": [service_id[:9]]},
        {"service": ["web"], "node": ["n1"]},
        {"node": [fake_id("node", 1)]},
    ):
        assert len((await api(f"GET /tasks?filters={json.dumps(filters)}"))[1]) == 1, filters
    assert await api('GET /tasks?filters={"service":["nosuch"]}') == (404, "service nosuch not found")
    assert await api('GET /tasks?filters={"node":["nosuch"]}') == (404, "node nosuch not found")


@pytest.mark.parametrize(
    "call",
    [
        'GET /tasks?filters={"desired-state":["bogus"]}',
        'GET /nodes?filters={"role":["bogus"]}',
        'GET /nodes?filters={"membership":["bogus"]}',
    ],
)
async def test_invalid_filter_value_is_rejected(api: Api, call: str) -> None:
    status, words = await api(call)
    assert (status, "bogus': must be " in words) == (400, True)


async def test_no_node_has_pending_membership(api: Api) -> None:
    assert await api('GET /nodes?filters={"membership":["pending"]}') == (200, [])
    assert len((await api('GET /nodes?filters={"membership":["accepted"]}'))[1]) == 1


async def test_request_body_may_be_repeated_in_the_query_string(api: Api) -> None:
    # dockerode, and so CapRover and Dokploy, put a service's whole spec there.
    path = f"/services/{await make_web(api)}"
    _, shown = await api(f"GET {path}")
    rest = urlencode({"TaskTemplate": "x" * 100_000})
    headers = {"X-Registry-Config": "x" * 100_000}
    assert (await api(f"POST {path}/update?version={shown['Version']['Index']}&{rest}", headers, **shown["Spec"]))[
        0
    ] == 200


async def test_service_update_rejects_invalid_parameters(api: Api) -> None:
    path = f"/services/{await make_web(api)}"
    _, shown = await api(f"GET {path}")
    update = f"POST {path}/update?version={shown['Version']['Index']}"
    assert (await api(f"{update}&rollback=next", **shown["Spec"]))[0] == 400
    assert "does not have a previous spec" in (await api(f"{update}&rollback=previous", **shown["Spec"]))[1]
    assert (await api(f"{update}&registryAuthFrom=nowhere", **shown["Spec"]))[0] == 400
    assert (await api(f"{update}&registryAuthFrom=previous-spec", **shown["Spec"]))[0] == 200


async def test_rollback_none_is_a_plain_update(api: Api) -> None:
    # Docker CLI 29 sends it with every update.
    path = f"/services/{await make_web(api)}"
    for value in ("1", "2"):
        _, shown = await api(f"GET {path}")
        spec = {**shown["Spec"], "Labels": {"step": value}}
        assert (await api(f"POST {path}/update?version={shown['Version']['Index']}&rollback=none", **spec))[0] == 200
        assert (await api(f"GET {path}"))[1]["Spec"]["Labels"] == {"step": value}


@pytest.mark.parametrize("address", ["https://index.docker.io/v1/", "registry.example/team", ""])
async def test_credentials_apply_to_the_image_registry(api: Api, cluster: FakeCluster, address: str) -> None:
    auth = json.dumps({"username": "a", "password": "b", "serveraddress": address}).encode()
    headers = {"X-Registry-Auth": base64.urlsafe_b64encode(auth).decode()}
    task = {"ContainerSpec": {"Image": "anna/web:1"}}
    _, made = await api("POST /services/create", headers, Name="web", TaskTemplate=task)
    _, shown = await api(f"GET /services/{made['ID']}")
    task = {"ContainerSpec": {"Image": "registry.example:5000/web"}}
    path = f"/services/web/update?version={shown['Version']['Index']}"
    assert (await api(f"POST {path}", headers, Name="web", TaskTemplate=task))[0] == 200
    told = [asked.auth.registry for call, asked in cluster.calls if call in ("CreateService", "UpdateService")]
    assert told == ["docker.io", "registry.example:5000"]


async def test_force_new_cluster_on_existing_swarm(api: Api, cluster: FakeCluster) -> None:
    words: dict[str, Any] = {"ForceNewCluster": True, "AdvertiseAddr": "10.0.0.9", "ListenAddr": "0.0.0.0:2377"}
    assert (await api("POST /swarm/init", **words))[0] == 200
    cluster.info.ClearField("cluster_id")
    assert (await api("POST /swarm/init", **words))[0] == 200
    asked = [(call, one.advertise_addr) for call, one in cluster.calls if call in ("Init", "ForceNewCluster")]
    assert asked == [("ForceNewCluster", "10.0.0.9"), ("Init", "10.0.0.9")]


async def test_init_neither_requests_nor_declines_the_mesh(api: Api, cluster: FakeCluster) -> None:
    cluster.info.ClearField("cluster_id")
    assert (await api("POST /swarm/init", AdvertiseAddr="10.0.0.9"))[0] == 200
    (request,) = [request for call, request in cluster.calls if call == "Init"]
    assert (request.HasField("use_mesh"), request.spec.HasField("mesh")) == (False, False)


async def test_force_new_cluster_on_sole_manager_only_updates_settings(api: Api, cluster: FakeCluster) -> None:
    """Ansible asks for that in each run of a task with `force: true`, and for settings."""
    words: dict[str, Any] = {"ForceNewCluster": True, "Spec": {"EncryptionConfig": {"AutoLockManagers": True}}}
    for address in ("", "127.0.0.1", "127.0.0.1:2377"):
        assert await api("POST /swarm/init", **words, AdvertiseAddr=address) == (200, cluster.here)
    assert cluster.cluster.spec.autolock
    assert "ForceNewCluster" not in [call for call, _ in cluster.calls]
    cluster.info.managers.append("127.0.0.2:2377")
    assert (await api("POST /swarm/init", **words))[0] == 200
    assert "ForceNewCluster" in [call for call, _ in cluster.calls]


async def test_swarm_update_requires_a_version(api: Api) -> None:
    _, shown = await api("GET /swarm")
    version, spec = shown["Version"]["Index"], shown["Spec"]
    assert (await api("POST /swarm/update", **spec))[0] == 400
    assert (await api(f"POST /swarm/update?version={version}", **{**spec, "Name": "other"}))[0] == 400
    assert (await api(f"POST /swarm/update?version={version}", **{**spec, "Labels": {"a": "b"}}))[0] == 200
    assert (await api(f"POST /swarm/update?version={version}&rotateWorkerToken=1", **spec))[0] == 500
    _, shown = await api("GET /swarm")
    assert shown["Spec"]["Labels"] == {"a": "b"}
    assert (await api(f"POST /swarm/update?version={shown['Version']['Index']}", **{**spec, "Labels": {}}))[0] == 200
    _, shown = await api("GET /swarm")
    assert shown["Spec"]["Labels"] == {}
    raft = {"Raft": {**spec["Raft"], "ElectionTick": 7}}
    assert (await api(f"POST /swarm/update?version={shown['Version']['Index']}", **{**spec, **raft}))[0] == 501


async def test_repeated_ca_rotation_request_is_a_no_op(api: Api, cluster: FakeCluster) -> None:
    for _ in range(2):
        _, shown = await api("GET /swarm")
        spec = {**shown["Spec"], "CAConfig": {"ForceRotate": 5}}
        assert (await api(f"POST /swarm/update?version={shown['Version']['Index']}", **spec))[0] == 200
    assert [call for call, _ in cluster.calls].count("RotateRoot") == 1
    assert (await api("GET /swarm"))[1]["Spec"]["CAConfig"]["ForceRotate"] == 5


async def test_job_slots_are_zero_based_for_waiting_clients(api: Api, cluster: FakeCluster) -> None:
    """Docker's command line goes through them from 0 on, and would wait for ever; others see the slots of the names."""
    job = {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2}}
    for name, mode in {"job": job, "web": {}}.items():
        await make_web(api, Name=name, Mode=mode)
        service = cluster.find(cluster.services, name, "service")
        for slot in (1, 2):
            cluster.run_task(service, slot, iteration=1 if mode else 0)
    asked = {name: {"service": [name], "_up-to-date": ["true"]} for name in ("job", "web")}
    waited = {name: await api(f"GET /tasks?{urlencode({'filters': json.dumps(one)})}") for name, one in asked.items()}
    slots = {
        name: {one["Slot"] for one in found if one.get("JobIteration") or name == "web"}
        for name, (_, found) in waited.items()
    }
    assert slots == {"job": {0, 1}, "web": {1, 2}}
    _, found = await api('GET /tasks?filters={"service":["job"]}')
    assert {one["Slot"] for one in found} == {1, 2}


@pytest.mark.parametrize(
    ("state", "is_counted"), [(UpdateState.UPDATING, False), (UpdateState.ROLLBACK_COMPLETED, True)]
)
async def test_tasks_that_an_update_kept_are_up_to_date(api, cluster, state, is_counted) -> None:
    """Aborting a canary creates a version without tasks of its own. Docker's CLI would wait for them forever."""
    await make_web(api)
    service = cluster.find(cluster.services, "web", "service")
    cluster.run_task(service, 1)
    cluster.put(replace(service, spec_version=3, update_status=UpdateStatus(state)))
    _, found = await api('GET /tasks?filters={"_up-to-date":["true"]}')
    assert bool(found) == is_counted


async def test_task_shows_its_host_ports(api: Api, cluster: FakeCluster) -> None:
    """`docker service ps` shows them. Prometheus needs the ingress ports too, if the task has no network."""
    asked = [{"TargetPort": 80, "PublishedPort": number, "PublishMode": "host"} for number in (0, 81)]
    inner = {"TargetPort": 90, "PublishedPort": 90, "PublishMode": "ingress"}
    await make_web(api, EndpointSpec={"Ports": [*asked, inner]})
    held = (HostPort(80, 20_001), HostPort(80, 81, address="0.0.0.0"), HostPort(90, 20_002))
    service = cluster.find(cluster.services, "web", "service")
    task = cluster.run_task(service, 1, host_ports=held)
    seen = [
        {"Protocol": "tcp", "TargetPort": 80, "PublishMode": "host", "PublishedPort": number} for number in (20_001, 81)
    ]
    _, shown = await api(f"GET /tasks/{task.id}")
    assert shown["Status"]["PortStatus"] == {"Ports": [*seen, {"Protocol": "tcp", **inner}]}
    attached = cluster.run_task(service, 3, host_ports=held, networks=(NetworkAddress("net1", "10.0.0.2"),))
    _, shown = await api(f"GET /tasks/{attached.id}")
    assert shown["Status"]["PortStatus"] == {"Ports": seen}
    ended = cluster.run_task(service, 2, state=TaskState.COMPLETE, host_ports=held)
    _, shown = await api(f"GET /tasks/{ended.id}")
    assert shown["Status"]["PortStatus"] == {}


async def test_a_task_keeps_the_image_of_its_own_version(api: Api, cluster: FakeCluster) -> None:
    await make_web(api)
    old = cluster.run_task(cluster.find(cluster.services, "web", "service"), 1)
    version = (await api("GET /services/web"))[1]["Version"]["Index"]
    await api(
        f"POST /services/web/update?version={version}", Name="web", TaskTemplate={"ContainerSpec": {"Image": "web:2"}}
    )
    new = cluster.run_task(cluster.find(cluster.services, "web", "service"), 2)
    images = {task["ID"]: task["Spec"]["ContainerSpec"]["Image"] for task in (await api("GET /tasks"))[1]}
    assert (images[old.id], images[new.id]) == ("web:1", "web:2")
    assert (await api(f"GET /tasks/{old.id}"))[1]["Spec"]["ContainerSpec"]["Image"] == "web:1"


async def test_task_shows_its_pending_reason(api: Api, cluster: FakeCluster) -> None:
    """`docker service ps` shows it, and who waits for `docker service create` reads it there."""
    await make_web(api)
    service = cluster.find(cluster.services, "web", "service")
    reason = "no suitable node (insufficient resources on 1 node)"
    waiting: dict[str, Any] = {"state": TaskState.PENDING, "ready": False, "node_id": "", "pending_reason": reason}
    pulling: dict[str, Any] = {"state": TaskState.PREPARING, "ready": False, "not_ready_reason": "no answer"}
    unready: dict[str, Any] = {"state": TaskState.RUNNING, "ready": False, "not_ready_reason": "no answer"}
    said = []
    for fields in (waiting, {**waiting, "desired_state": TaskState.SHUTDOWN}, pulling, unready):
        _, shown = await api(f"GET /tasks/{cluster.run_task(service, 2, **fields).id}")
        said.append(shown["Status"].get("Err"))
    assert said == [reason, None, "no answer", None]


async def test_network_lookup_honors_scope(api: Api) -> None:
    await api("POST /networks/create", Name="front", Driver="overlay")
    assert await api("DELETE /networks/front?scope=local") == (404, "network front not found")
    assert (await api("DELETE /networks/front?scope=swarm"))[0] == 204
    assert await api("GET /networks/") == await api("GET /networks")


async def test_static_address_on_bridge_uses_docker_message(api: Api) -> None:
    endpoint = {"IPAMConfig": {"IPv4Address": "10.0.0.5"}}
    status, words = await api("POST /networks/bridge/connect", Container="web", EndpointConfig=endpoint)
    assert (status, "supported on user defined networks only" in words) == (400, True)


async def test_network_used_by_a_service_is_not_dangling(api: Api) -> None:
    ids = [(await api("POST /networks/create", Name=name, Driver="overlay"))[1]["Id"] for name in ("front", "back")]
    await make_web(api, Networks=[{"Target": ids[0]}])
    _, found = await api('GET /networks?filters={"dangling":["true"]}')
    assert [one["Name"] for one in found] == ["back"]


async def test_the_engine_pins_the_image_for_clients_before_api_1_30(api: Api, cluster: FakeCluster) -> None:
    cluster.digests["web:1"] = digest = "sha256:" + "a" * 64
    cluster.unresolved.add("local:1")
    for name, version, image, stored in (
        ("old", "1.29", "web:1", f"web:1@{digest}"),
        ("new", "1.30", "web:1", "web:1"),
        ("local", "1.29", "local:1", "local:1"),
    ):
        template = {"ContainerSpec": {"Image": image}}
        _, made = await api(f"POST /v{version}/services/create", Name=name, TaskTemplate=template)
        assert bool(made["Warnings"]) is (name == "local")
        _, shown = await api(f"GET /services/{name}")
        assert shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == stored


async def test_a_registry_token_alone_counts_as_credentials(api: Api, cluster: FakeCluster) -> None:
    headers = {"X-Registry-Auth": base64.urlsafe_b64encode(b'{"registrytoken": "t"}').decode()}
    await api("POST /services/create", headers, Name="web", TaskTemplate={"ContainerSpec": {"Image": "web:1"}})
    assert [asked.auth.registry_token for call, asked in cluster.calls if call == "CreateService"] == ["t"]


async def test_inspect_of_a_service_without_virtual_ips_reads_no_networks(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    service_id = await make_web(api)
    monkeypatch.setattr(Networks, "list", None)  # deleting it would change the order of the generated reference
    status, document = await api("GET /services/web")
    assert (status, document["ID"]) == (200, service_id)
