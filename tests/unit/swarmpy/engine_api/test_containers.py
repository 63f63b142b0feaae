"""Container and image endpoints, against a fake node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Never, Self, cast

import pytest
import pytest_asyncio
from aiohttp import WSMsgType
from aiohttp.test_utils import TestClient, TestServer
from msgspec.structs import replace

from swarmpy.client import Client
from swarmpy.client.images import PulledImage, RegisteredImage
from swarmpy.client.sessions import Ended, Output, Ready, SessionEvent
from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.handlers.containers import not_found_error
from swarmpy.engine_api.output import STDERR, STDOUT, frame
from swarmpy.engine_api.server import make_app
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.container import Container, ContainerConfig, ContainerState, ContainerStatus
from swarmpy.model.spec.image import LocalImage
from swarmpy.model.spec.service_spec import ContainerSpec, NetworkAttachment, TaskSpec
from swarmpy.reasons import Reason

ID = "4zjrcd5bzjyb1m4vhi0slw5nd"
WEB = Container(id=ID, name="web", config=ContainerConfig(task=TaskSpec(container=ContainerSpec(image="box"))))


class Session:
    """A program that says a word to each stream, repeats what it is told, and ends."""

    def __init__(self, refusal: SwarmError | None = None) -> None:
        self.heard = b""
        self._refusal = refusal

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None: ...

    async def events(self) -> AsyncIterator[SessionEvent]:
        if self._refusal is not None:
            raise self._refusal
        yield Ready()
        yield Output(data=b"out")
        yield Output(data=b"err", stderr=True)
        yield Ended(exit_code=0)

    async def send_input(self, data: bytes) -> None:
        self.heard += data

    async def close_input(self) -> None: ...


class Containers:
    """Those of a node that has one, `web`."""

    def __init__(self) -> None:
        self.one = WEB
        self.asked: list[dict[str, Any]] = []
        self.pids: tuple[int, ...] = ()
        self.refusal: SwarmError | None = None

    async def top(self, ref: str) -> list[SimpleNamespace]:
        return [SimpleNamespace(pid=pid) for pid in self.pids]

    async def get(self, ref: str, *, size: bool = False) -> Container:
        return self.one

    async def list(self, **_: object) -> list[Container]:
        return [self.one]

    async def remove(self, ref: str, **_: object) -> None:
        self.asked.append({"removed": ref})

    async def unpause(self, ref: str) -> None:
        raise precondition(f"container {ref} is not paused")

    async def commit(self, ref: str, name: str, **more: Any) -> str:
        self.asked.append({"name": name, "changes": more["changes"]})
        return "sha256:1"

    async def copy_in(self, ref: str, path: str, pieces: object, **how: bool) -> None:
        self.asked.append({"path": path, **how})

    async def exec(self, ref: str, command: object, **more: Any) -> Session:
        self.asked.append({"tty": more["tty"], "size": more["size"], "privileged": more["privileged"]})
        return Session(self.refusal)

    async def attach(self, ref: str, **_: object) -> Session:
        return Session()

    async def events(self, **_: object) -> AsyncIterator[NodeEvent]:
        yield NodeEvent(kind="container", action="start", id=ID, at=50.0)


class Images:
    def __init__(self) -> None:
        self.pulled: list[str] = []
        self.tagged: tuple[str, ...] = ()
        self.refusal = not_found("it is in no registry")

    async def pull(self, reference: str, **_: object) -> object:
        self.pulled.append(reference)
        if self.tagged:
            return PulledImage(reference, "sha256:ab")
        raise self.refusal

    async def registered(self, reference: str, **_: object) -> RegisteredImage:
        return RegisteredImage(reference, "sha256:ab", "kind", 7, ("linux/amd64", "linux/arm/v7"))

    async def tags(self, reference: str, **_: object) -> tuple[str, ...]:
        if not self.tagged:
            raise self.refusal
        return self.tagged

    async def save(self, names: list[str], platform: str = "") -> AsyncIterator[bytes]:
        for name in names:
            raise not_found(f"there is no image {name}")
        yield b""

    async def list(self) -> list[LocalImage]:
        return [LocalImage(id="sha256:1", names=("box:1", "box:2", "host:5000/box:1", "other:1"))]


class Nothing:
    """Networks of a node that keeps none and is in no swarm."""

    async def known(self) -> Never:
        raise precondition("this node runs no containers")

    list = info = known

    async def create(self, spec: object) -> Never:
        raise invalid(
            "subnet 10.0.0.0/24 overlaps 10.0.0.0/8 of network lan: choose another one", Reason.SUBNET_OVERLAP
        )


class Node:
    has_node = True

    def __init__(self) -> None:
        self.local_networks = self.networks = self.node = Nothing()
        self.containers = Containers()
        self.images = Images()

    def is_in(self, status: ContainerStatus) -> None:
        pid = 7 if status in (ContainerStatus.RUNNING, ContainerStatus.PAUSED) else 0
        self.containers.one = replace(WEB, state=ContainerState(status=status, pid=pid))


@pytest.fixture
def node() -> Node:
    return Node()


@pytest_asyncio.fixture
async def http(node: Node, tmp_path: Path) -> AsyncIterator[TestClient[Any, Any]]:
    engine = EngineState(cast(Client, node), tmp_path, now=lambda: 100.0)
    async with TestClient(TestServer(make_app(engine))) as client:
        yield client


async def said(http: TestClient[Any, Any], method: str, path: str, **body: object) -> tuple[int, Any]:
    async with http.request(method, path, json=body or None) as response:
        return response.status, await response.json() if response.content_type == "application/json" else None


async def test_removing_active_container_requires_force(node: Node, http: TestClient[Any, Any]) -> None:
    for status in (ContainerStatus.RUNNING, ContainerStatus.PAUSED, ContainerStatus.RESTARTING):
        node.is_in(status)
        code, document = await said(http, "DELETE", "/containers/web")
        assert (code, f"container is {status.name.lower()}" in document["message"]) == (409, True)
    assert not node.containers.asked
    assert await said(http, "DELETE", "/containers/web?force=1") == (204, None)


async def test_overlapping_subnet_uses_docker_message(
    http: TestClient[Any, Any],
) -> None:
    status, document = await said(http, "POST", "/networks/create", Name="n", Driver="bridge")
    assert (status, "Pool overlaps with other one on this address space: " in document["message"]) == (403, True)


async def test_paused_container_rejects_start_and_exec(node: Node, http: TestClient[Any, Any]) -> None:
    node.is_in(ContainerStatus.PAUSED)
    assert (await said(http, "POST", "/containers/web/start"))[0] == 409
    assert (await said(http, "POST", "/containers/web/exec", Cmd=["true"]))[0] == 409


async def test_archive_upload_keeps_owners_and_may_replace_directories(node: Node, http: TestClient[Any, Any]) -> None:
    for query, replaced in {"copyUIDGID=1": True, "noOverwriteDirNonDir=true": False}.items():
        assert await said(http, "PUT", f"/containers/web/archive?path=/srv&{query}") == (200, None)
        assert node.containers.asked.pop() == {"path": "/srv", "owners": True, "replace": replaced, "as_user": replaced}


async def test_error_uses_the_client_container_reference(http: TestClient[Any, Any]) -> None:
    for ref in (to_docker_id(ID), "web"):
        answer = await said(http, "POST", f"/containers/{ref}/unpause")
        assert answer == (409, {"message": f"container {ref} is not paused"})


async def test_commit_without_a_name(node: Node, http: TestClient[Any, Any]) -> None:
    path = "/commit?container=web&changes=ENV%20A=1"
    assert await said(http, "POST", path, Cmd=["top"]) == (201, {"Id": "sha256:1"})
    assert node.containers.asked == [{"name": "", "changes": ('CMD ["top"]', "ENV A=1")}]


async def test_image_list_shows_only_matching_names(http: TestClient[Any, Any]) -> None:
    names = {"box": ["box:1", "box:2"], "box:2": ["box:2"], "host:5000/box": ["host:5000/box:1"], "b": None}
    for asked, found in names.items():
        _, rows = await said(http, "GET", f'/images/json?filters={{"reference":["{asked}"]}}')
        assert next((row["RepoTags"] for row in rows), None) == found


async def test_legacy_filter_parameter_is_supported(http: TestClient[Any, Any]) -> None:
    found = [len((await said(http, "GET", f"/v1.40/images/json?filter={name}"))[1]) for name in ("box", "nosuch")]
    assert found == [1, 0]


@pytest.mark.parametrize(
    ("query", "pulled"),
    [
        ("fromImage=host:5000/box:1", "host:5000/box:1"),
        ("fromImage=host:5000/box&tag=2", "host:5000/box:2"),
        ("fromImage=box:1&tag=2", "box:2"),
        ("fromImage=box:1&tag=sha256:ab", "box@sha256:ab"),
        ("fromImage=box@sha256:ab&tag=2", "box:2"),
    ],
)
async def test_tag_parameter_overrides_the_tag_in_the_name(
    node: Node, http: TestClient[Any, Any], query: str, pulled: str
) -> None:
    await said(http, "POST", f"/images/create?{query}")
    assert node.images.pulled == [pulled]


async def test_pull_without_a_tag_pulls_all_tags(node: Node, http: TestClient[Any, Any]) -> None:
    node.images.tagged = ("1", "2")
    async with http.post("/images/create?fromImage=host:5000/box") as response:
        told = [json.loads(text)["status"] for text in (await response.text()).splitlines()]
    assert node.images.pulled == ["host:5000/box:1", "host:5000/box:2"]
    assert told[-1] == "Status: Image is up to date for host:5000/box"


async def test_pull_errors_use_docker_messages(node: Node, http: TestClient[Any, Any]) -> None:
    begins = {"": "repository host:5000/box not found: ", "&tag=1": "manifest for host:5000/box:1 not found: "}
    for tag, words in begins.items():
        path = f"/images/create?fromImage=host:5000/box{tag}"
        node.images.refusal = not_found("it is in no registry")
        assert (await said(http, "POST", path))[1]["message"].startswith(words)
        node.images.refusal = SwarmError(Code.UNAUTHENTICATED, "log in first")
        status, answer = await said(http, "POST", path)
        assert (status, answer["message"].partition(", repository does not exist or may ")[0]) == (
            404,
            "pull access denied for host:5000/box",
        )


async def test_distribution_lists_platforms(http: TestClient[Any, Any]) -> None:
    _, found = await said(http, "GET", "/distribution/host:5000/box:1/json")
    assert found["Platforms"] == [
        {"os": "linux", "architecture": "amd64"},
        {"os": "linux", "architecture": "arm", "variant": "v7"},
    ]


async def test_missing_image_uses_docker_message(http: TestClient[Any, Any]) -> None:
    for path in ("/images/get?names=box", "/images/box/get"):
        assert await said(http, "GET", path) == (404, {"message": "No such image: box:latest"})


async def test_exec_keeps_the_tty_setting_from_creation(node: Node, http: TestClient[Any, Any]) -> None:
    node.is_in(ContainerStatus.RUNNING)
    _, made = await said(
        http,
        "POST",
        "/containers/web/exec",
        Cmd=["sh"],
        Tty=True,
        AttachStdout=True,
        ConsoleSize=[30, 90],
        Privileged=True,
    )
    async with http.post(f"/exec/{made['Id']}/start", json={"Tty": False}) as response:
        assert (await response.read())[:8] == b"\1\0\0\0\0\0\0\3"  # and the output comes in frames
    assert node.containers.asked == [{"tty": True, "size": (90, 30), "privileged": True}]


async def test_attach_without_upgrade_is_not_chunked(node: Node, http: TestClient[Any, Any]) -> None:
    """Docker's library for .NET takes the connection over without a word of it."""
    node.is_in(ContainerStatus.RUNNING)
    _, made = await said(http, "POST", "/containers/web/exec", Cmd=["sh"], AttachStdout=True, AttachStderr=True)
    head, _, rest = (await raw(http, f"POST /exec/{made['Id']}/start HTTP/1.1\r\nHost: x")).partition(b"\r\n\r\n")
    assert (head[:15], b"chunked" in head) == (b"HTTP/1.1 200 OK", False)
    assert rest == frame(STDOUT, b"out") + frame(STDERR, b"err")


async def test_http_1_0_streams_are_not_chunked(http: TestClient[Any, Any]) -> None:
    head, _, rest = (await raw(http, "GET /events?since=40&until=50 HTTP/1.0")).partition(b"\r\n\r\n")
    assert (head[:15], b"chunked" in head) == (b"HTTP/1.0 200 OK", False)
    assert json.loads(rest)["Action"] == "start"


async def raw(http: TestClient[Any, Any], head: str) -> bytes:
    """Return all that is answered until the connection ends."""
    reader, writer = await asyncio.open_connection(http.host, http.port)
    writer.write(f"{head}\r\n\r\n".encode())
    answer = await reader.read()
    writer.close()
    return answer


async def test_exec_sends_only_attached_streams(node: Node, http: TestClient[Any, Any]) -> None:
    node.is_in(ContainerStatus.RUNNING)
    for stream, data in (("AttachStdout", frame(STDOUT, b"out")), ("AttachStderr", frame(STDERR, b"err"))):
        _, made = await said(http, "POST", "/containers/web/exec", Cmd=["sh"], **{stream: True})
        async with http.post(f"/exec/{made['Id']}/start", json={"Detach": False}) as response:
            assert await response.read() == data


async def test_exec_start_failure_is_sent_in_the_stream(node: Node, http: TestClient[Any, Any]) -> None:
    node.is_in(ContainerStatus.RUNNING)
    node.containers.refusal = precondition("this node does not allow it")
    _, made = await said(http, "POST", "/containers/web/exec", Cmd=["sh"], Privileged=True)
    async with http.post(f"/exec/{made['Id']}/start", json={"Detach": False}) as response:
        assert await response.read() == frame(STDERR, b"this node does not allow it\r\n")
    assert (await said(http, "GET", f"/exec/{made['Id']}/json"))[1]["ExitCode"] == 126


async def test_disconnect_and_connect_of_none_network_succeed(node: Node, http: TestClient[Any, Any]) -> None:
    """Watchtower has each container that it makes do so, with all that it was shown, and starts it only then."""
    node.containers.one = replace(WEB, config=ContainerConfig(task=TaskSpec(networks=(NetworkAttachment("none"),))))
    for step in ("disconnect", "connect"):
        body = {"Container": "web", "EndpointConfig": {"DriverOpts": {"x": "on"}}}
        assert (await said(http, "POST", f"/networks/none/{step}", **body))[0] == 200


async def test_container_name_with_leading_slash_is_found(http: TestClient[Any, Any]) -> None:
    """Clients put what the list calls a container into the path."""
    assert (await said(http, "GET", "/v1.44/containers//web/json?size=0"))[0] == 200
    assert await said(http, "DELETE", "/containers//web?force=1") == (204, None)


async def test_attach_over_websocket(http: TestClient[Any, Any]) -> None:
    async with http.ws_connect("/containers/web/attach/ws?stream=1&stdout=1&stderr=1") as socket:
        assert [message.data async for message in socket if message.type is WSMsgType.BINARY] == [b"out", b"err"]
    assert (await said(http, "GET", "/containers/web/attach/ws"))[0] == 400


async def test_prune_emits_an_event(node: Node, http: TestClient[Any, Any]) -> None:
    node.containers.one = replace(WEB, written_bytes=12)
    assert (await said(http, "POST", "/containers/prune"))[1]["SpaceReclaimed"] == 12
    async with http.get("/events?since=40&until=100") as response:
        lines = [await response.content.readline() for _ in range(2)]
    assert b'"Action":"prune","Actor":{"ID":"","Attributes":{"reclaimed":"12"}}' in lines[0]
    assert b'"Action":"start"' in lines[1]


def test_only_a_missing_image_returns_404_on_create() -> None:
    """The command line pulls it at any 404, whatever the name of a missing network is."""
    gone = not_found_error(not_found("network images not found"), "box:1")
    assert (gone.status, gone.message) == (400, "network images not found")
    gone = not_found_error(SwarmError(Code.NOT_FOUND, "No such thing", about="image"), "box")
    assert (gone.status, gone.message) == (404, "No such image: box:latest")
