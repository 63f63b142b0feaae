"""Responses and events of the Images service."""

from __future__ import annotations

import asyncio
import random
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import cast

from swarmpy.api.v1 import images_pb2 as pb
from swarmpy.event_bus import EventBus
from swarmpy.worker.image.api import ImageApi
from swarmpy.worker.image.catalog import ImageRemovalResult
from swarmpy.worker.image.servicer import ImagesServicer
from tests.support.clock import FakeClock
from tests.support.images import ImageBuilder, index
from tests.support.registries import ScriptedRegistry

ID = "sha256:" + "a1" * 32


async def test_events_have_the_id_of_their_image(tmp_path: Path) -> None:
    async def tag(_source: str, target: str) -> tuple[str, str]:
        return f"docker.io/library/{target}", ID

    async def remove(_name: str, *, force: bool) -> ImageRemovalResult:
        return ImageRemovalResult(("web:1",), (ID,), ids=(ID,))

    async def components() -> SimpleNamespace:
        return SimpleNamespace(catalog=SimpleNamespace(tag=tag, remove=remove))

    clock = FakeClock()
    events, api = EventBus(clock), cast(ImageApi, SimpleNamespace(components=components))
    servicer = ImagesServicer(
        api, tmp_path, on_prune_all=partial(asyncio.sleep, 0), events=events, clock=clock, rng=random.Random(1)
    )
    await servicer.Tag(pb.TagImageRequest(image="box", name="web:1"), None)
    await servicer.Remove(pb.RemoveImageRequest(image="web:1"), None)
    told = [event async for event in events.follow(clock.now(), clock.now())]
    assert [(event.action, event.id, event.attributes["name"]) for event in told] == [
        ("tag", ID, "web:1"),
        ("untag", ID, "web:1"),
        ("delete", ID, ID),
    ]


async def test_platforms_are_read_from_the_resolved_digest(tmp_path: Path) -> None:
    api, clock = cast(ImageApi, SimpleNamespace()), FakeClock()
    servicer = ImagesServicer(
        api, tmp_path, on_prune_all=partial(asyncio.sleep, 0), events=EventBus(clock), clock=clock, rng=random.Random(1)
    )
    async with ScriptedRegistry() as registry:
        built = ImageBuilder().build({})
        registry.add("web", "1", built)
        asked = pb.ResolveImageRequest(reference=f"{registry.host}/web:1", platforms=True)
        found = await servicer.Resolve(asked, None)
        assert (found.digest, list(found.platforms)) == (built.digest, ["linux/amd64"])
        names = [Path(request.path).name for request in registry.requests_of_kind("manifest")]
    assert names == ["1", built.digest], "the tag may be another image's by the second request"


async def test_volumes_are_read_from_the_first_linux_image(tmp_path: Path) -> None:
    api, clock = cast(ImageApi, SimpleNamespace()), FakeClock()
    servicer = ImagesServicer(
        api, tmp_path, on_prune_all=partial(asyncio.sleep, 0), events=EventBus(clock), clock=clock, rng=random.Random(1)
    )
    linux = ImageBuilder().build({"Volumes": {"/data/db": {}, "/data/config": {}}})
    async with ScriptedRegistry() as registry:
        registry.add("db", "1", index(ImageBuilder().build({}, platform="windows/amd64"), linux))
        registry.add("web", "1", ImageBuilder().build({"Volumes": None}))
        requests = [pb.ResolveImageRequest(reference=f"{registry.host}/{one}:1", volumes=True) for one in ("db", "web")]
        found = [list((await servicer.Resolve(request, None)).volumes) for request in requests]
    assert found == [["/data/config", "/data/db"], []]
