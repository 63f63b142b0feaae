"""The names and the integrity of images in saved archives."""

from __future__ import annotations

import io
import json
import tarfile
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.manifests import Descriptor, Manifest, digest_of
from swarmpy.registry.platforms import host_platform
from swarmpy.util.clock import SystemClock
from swarmpy.worker.containerd import types as containerd
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.content import ContentStoreClient
from swarmpy.worker.image.catalog import ImageCatalog, ImageEntry
from swarmpy.worker.image.compressor import LayerCompressor
from swarmpy.worker.image.exporter import Exporter
from swarmpy.worker.image.holds import InUseImageTracker
from swarmpy.worker.image.local import LocalImages

DIGEST, CONFIG = digest_of(b"[]"), digest_of(b"{}")
BLOBS = {DIGEST: b"[]", CONFIG: b"{}"}


class Content(ContentStoreClient):
    def __init__(self, blobs):
        self.blobs = blobs

    async def info(self, digest: str) -> None:
        pass

    async def read(self, digest: str) -> AsyncIterator[bytes]:
        yield self.blobs[digest]


async def _found(_: str) -> ImageEntry:
    return ImageEntry(DIGEST, ("web:1", "web:2", f"web@{DIGEST}"), 0.0, None)


async def _list() -> tuple[ImageEntry, ...]:
    return (await _found(""), ImageEntry(DIGEST, ("other:1",), 0.0, None))


async def _record(_: str) -> Any:
    return SimpleNamespace(target=containerd.Descriptor("manifest", DIGEST, 2))


async def _parts(*_: object) -> Any:
    target = Descriptor("manifest", DIGEST, 2)
    manifest = Manifest(Descriptor("config", CONFIG, 2), ())
    return SimpleNamespace(
        target=target, chosen=target, manifest=manifest, config=SimpleNamespace(platform=host_platform())
    )


async def _save(asked, blobs):
    client = cast(ContainerdConnection, SimpleNamespace(content=Content(blobs)))
    local = cast(LocalImages, SimpleNamespace(find_record=_record, documents_for_any_platform=_parts))
    exporter = Exporter(
        client,
        local,
        cast(ImageCatalog, SimpleNamespace(find=_found, list=_list, holds=InUseImageTracker())),
        LayerCompressor(client, SystemClock()),
        host_platform(),
    )
    return b"".join([piece async for piece in exporter.save(asked)])


@pytest.mark.parametrize(
    ("asked", "tags", "names"),
    [
        (["web:1"], ["web:1"], ["docker.io/library/web:1"]),
        (["web"], ["web:1", "web:2"], ["docker.io/library/web:1", "docker.io/library/web:2"]),
        ([f"web@{DIGEST}"], None, [f"docker.io/library/web@{DIGEST}"]),
        ([CONFIG], None, [None]),
        ([CONFIG[7:15]], None, [None]),
        (
            [CONFIG, "web:1", "web:2", "web:1"],
            ["web:1", "web:2"],
            ["docker.io/library/web:1", "docker.io/library/web:2"],
        ),
    ],
)
async def test_image_is_saved_once_with_the_requested_names(
    asked: list[str], tags: list[str] | None, names: list[str | None]
) -> None:
    data = await _save(asked, BLOBS)
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        (row,) = json.load(archive.extractfile("manifest.json") or io.BytesIO())
        tops = json.load(archive.extractfile("index.json") or io.BytesIO())["manifests"]
    assert row["RepoTags"] == tags
    assert [top.get("annotations", {}).get("io.containerd.image.name") for top in tops] == names


async def test_saving_an_image_with_a_damaged_blob_fails():
    with pytest.raises(SwarmError, match=f"{CONFIG} is damaged") as caught:
        await _save(["web:1"], BLOBS | {CONFIG: b"{]"})
    assert caught.value.code is Code.CORRUPT
