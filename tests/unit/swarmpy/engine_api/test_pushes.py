"""The image push endpoint, with fake images."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
from aiohttp.test_utils import TestClient, TestServer

from swarmpy.client import Client
from swarmpy.client.containers import PullStep
from swarmpy.client.images import PulledImage
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.server import make_app
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.model.spec.image import LocalImage


class Images:
    """Those of a node that has two."""

    def __init__(self) -> None:
        self.pushed: list[str] = []

    async def list(self) -> list[LocalImage]:
        return [
            LocalImage(id="sha256:1", names=("box:1", "host:5000/box:1", "box@sha256:ab", "boxer:1")),
            LocalImage(id="sha256:2", names=("box:2",)),
        ]

    async def push(self, reference: str, *, watch: Callable[[PullStep], None], **_: object) -> str:
        if reference == "nosuch:latest":
            raise not_found(f"there is no image {reference}")
        self.pushed.append(reference)
        for digest, size in (("sha256:cd", 4000), ("sha256:ab", 558)):
            watch(PullStep(reference, digest, "done", size, size))
        return "sha256:ab"


@pytest.mark.parametrize(
    ("asked", "pushed"),
    [
        ("box/push", ["box:1", "box:2"]),
        ("host:5000/box/push", ["host:5000/box:1"]),
        ("box/push?tag=2", ["box:2"]),
        ("box:2/push", ["box:2"]),
        ("nosuch/push", []),
        ("nosuch/push?tag=latest", []),
    ],
)
async def test_push_without_a_tag_pushes_all_tags(tmp_path: Path, asked: str, pushed: list[str]) -> None:
    images = Images()
    engine = EngineState(cast(Client, SimpleNamespace(images=images)), tmp_path)
    async with TestClient(TestServer(make_app(engine))) as http, http.post(f"/images/{asked}") as answer:
        text = await answer.text()
    assert images.pushed == pushed
    if pushed:
        told = [json.loads(line) for line in text.splitlines()]
        assert [one["aux"] for one in told if "aux" in one] == [
            {"Tag": name.rpartition(":")[2], "Digest": "sha256:ab", "Size": 558} for name in pushed
        ]
    else:
        assert (answer.status, "An image does not exist locally with the tag: nosuch" in text) == (404, True)


async def test_push_progress_uses_docker_labels(tmp_path: Path) -> None:
    """Ansible takes a push for a change if a layer is `Pushing` or `Pushed`."""

    async def push(reference: str, *, watch: Callable[[PullStep], None], **_: object) -> str:
        for digest, stage in (("a", "fetching"), ("a", "fetched"), ("b", "exists"), ("top", "done")):
            watch(PullStep(reference, f"sha256:{digest}", stage))
        return "sha256:top"

    async def pull(reference: str, *, watch: Callable[[PullStep], None], **_: object) -> PulledImage:
        for digest, stage in (("", "resolving"), ("a", "fetching"), ("a", "fetched"), ("a", "done"), ("b", "done")):
            watch(PullStep(reference, digest and f"sha256:{digest}", stage))
        watch(PullStep(reference, "", "done"))
        return PulledImage(digest="sha256:top", is_new=True)

    engine = EngineState(cast(Client, SimpleNamespace(images=SimpleNamespace(push=push, pull=pull))), tmp_path)
    async with TestClient(TestServer(make_app(engine))) as http:
        for call, words in {
            "box/push?tag=1": ["Pushing", "Pushed", "Layer already exists"],
            "create?fromImage=box&tag=1": ["Downloading", "Download complete", "Pull complete", "Already exists"],
        }.items():
            async with http.post(f"/images/{call}") as answer:
                told = [json.loads(line) for line in (await answer.text()).splitlines()]
            assert [one["status"] for one in told if "id" in one] == words
            assert not any(one.get("status") == "Done" for one in told)


@pytest.mark.parametrize(
    ("login", "ends"),
    [({}, ": no basic auth credentials"), ({"username": "a"}, ": unauthorized: authentication required")],
)
async def test_missing_login_is_reported_in_the_stream(tmp_path: Path, login: dict[str, str], ends: str) -> None:
    async def push(reference: str, **_: object) -> str:
        raise SwarmError(Code.UNAUTHENTICATED, "the registry wants a login")

    engine = EngineState(cast(Client, SimpleNamespace(images=SimpleNamespace(push=push))), tmp_path)
    headers = {"X-Registry-Auth": urlsafe_b64encode(json.dumps(login).encode()).decode()}
    async with (
        TestClient(TestServer(make_app(engine))) as http,
        http.post("/images/host:5000/box/push?tag=1", headers=headers) as answer,
    ):
        first, last = map(json.loads, (await answer.text()).splitlines())
    assert (answer.status, first["status"]) == (200, "The push refers to repository [host:5000/box]")
    assert last["errorDetail"]["message"] == f"the registry wants a login{ends}"
