"""The disk usage endpoint, against a fake node."""

from __future__ import annotations

from typing import Any, cast

import pytest
from aiohttp.test_utils import TestClient

from swarmpy.client.images import ImageDetail
from swarmpy.model.spec.image import ImageLayer, LocalImage
from swarmpy.model.storage.volume import LocalVolume
from tests.unit.swarmpy.engine_api.test_containers import Node, http, node, said

__all__ = ["http", "node"]  # fixtures
BASE = ImageLayer(diff_id="base", size_bytes=100)
IMAGES = {"one": (BASE,), "two": (BASE, ImageLayer(diff_id="more", size_bytes=10))}


class Images:
    async def list(self) -> list[LocalImage]:
        return [LocalImage(id=name, names=(f"{name}:1",), size_bytes=100 + 10 * (name == "two")) for name in IMAGES]

    async def get(self, name: str) -> ImageDetail:
        return ImageDetail(image=LocalImage(id=name), layers=IMAGES[name])


class Volumes:
    async def list(self, *, sizes: bool) -> list[LocalVolume]:
        return [LocalVolume(name="data", size_bytes=7, used_by=("web",)), LocalVolume(name="nas", driver="nfs")]


@pytest.fixture
def whole(node: Node) -> None:
    anything = cast(Any, node)
    anything.images, anything.volumes = Images(), Volumes()


@pytest.mark.usefixtures("whole")
async def test_shared_layers_are_counted_once(http: TestClient[Any, Any]) -> None:
    """By it the command line tells how much could be had back."""
    _, told = await said(http, "GET", "/system/df")
    assert (told["LayersSize"], [image["SharedSize"] for image in told["Images"]]) == (110, [100, 100])
    for asked, shared in (("1", [100, 100]), ("0", [-1, -1])):
        _, rows = await said(http, "GET", f"/images/json?shared-size={asked}")
        assert [row["SharedSize"] for row in rows] == shared


@pytest.mark.usefixtures("whole")
async def test_disk_usage_can_be_filtered_by_type(http: TestClient[Any, Any]) -> None:
    _, told = await said(http, "GET", "/system/df?type=volume&type=build-cache")
    assert {name for name, value in told.items() if value is not None} == {
        "LayersSize",
        "Volumes",
        "BuildCache",
        "BuilderSize",
    }
    assert [one["UsageData"] for one in told["Volumes"]] == [{"Size": 7, "RefCount": 1}, {"Size": -1, "RefCount": 0}]
    assert (await said(http, "GET", "/v1.41/system/df?type=volume"))[1]["Images"]  # which did not know of it
    assert (await said(http, "GET", "/system/df?type=bogus"))[0] == 400
