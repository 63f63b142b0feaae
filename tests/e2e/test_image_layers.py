"""Layer unpacking in a real containerd: compression, whiteouts, links, path traversal and size limits."""

from __future__ import annotations

import asyncio
import os
import tarfile
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import ImageBlob
from swarmpy.registry.manifests import OCI_LAYER, Descriptor
from swarmpy.registry.settings import RegistrySettings
from swarmpy.util.clock import SystemClock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.holder.blobs import HeldBlobs
from swarmpy.worker.image.types import LayerOrigin
from tests.support.clock import FakeClock
from tests.support.image_store import DRIVER, make_images, mounted, random_file
from tests.support.images import BuiltImage, Entry, ImageBuilder, digest_of, directory, hard_link, symlink
from tests.support.registries import ScriptedRegistry

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root", "containerd")]


async def test_layers_of_every_compression(
    client: ContainerdConnection, registry: ScriptedRegistry, tmp_path: Path
) -> None:
    builder = ImageBuilder()
    for compression in ("none", "gzip", "zstd"):
        builder.layer([Entry(compression, compression.encode())], compression)
    registry.add("web", "1", builder.build())
    images = make_images(client)
    image = await images.ensure(f"{registry.host}/web:1")
    with mounted(await images.view("look", image), tmp_path / "root") as root:
        assert sorted(path.name for path in root.iterdir()) == ["gzip", "none", "zstd"]


async def test_whiteouts_links_and_devices(
    client: ContainerdConnection, registry: ScriptedRegistry, tmp_path: Path
) -> None:
    lower = [directory("d"), Entry("d/old", b"1"), Entry("gone", b"2"), directory("opaque"), Entry("opaque/x", b"3")]
    upper = [
        Entry(".wh.gone"),
        directory("opaque"),
        Entry("opaque/.wh..wh..opq"),
        Entry("opaque/new", b"4"),
        Entry("one", b"5"),
        hard_link("two", "one"),
        Entry("null", kind=tarfile.CHRTYPE, mode=0o666, device=(1, 3)),
        Entry("pipe", kind=tarfile.FIFOTYPE),
        symlink("dangling", "/nowhere"),
    ]
    built = ImageBuilder().layer(lower).layer(upper).build()
    registry.add("web", "1", built)
    images = make_images(client)
    with mounted(
        (await images.snapshot("t", await images.ensure(f"{registry.host}/web:1"))).mounts, tmp_path / "r"
    ) as root:
        assert not (root / "gone").exists()
        assert [path.name for path in (root / "opaque").iterdir()] == ["new"]
        assert (root / "one").stat().st_ino == (root / "two").stat().st_ino
        assert os.major((root / "null").stat().st_rdev) == 1
        assert (root / "pipe").is_fifo()
        assert (root / "d/old").read_bytes() == b"1"


async def test_path_traversal_stays_inside_the_layer(
    client: ContainerdConnection, registry: ScriptedRegistry, tmp_path: Path
) -> None:
    outside = Path("/swarmpy-escaped")
    entries = [
        Entry("/swarmpy-escaped", b"absolute"),
        Entry("../../../../../../../../swarmpy-escaped-2", b"parents"),
        symlink("link", "/"),
        Entry("link/swarmpy-escaped-3", b"through a link"),
    ]
    registry.add("web", "1", ImageBuilder().layer(entries).build())
    images = make_images(client)
    image = await images.ensure(f"{registry.host}/web:1")
    with mounted((await images.snapshot("t", image)).mounts, tmp_path / "r") as root:
        assert (root / "swarmpy-escaped").read_bytes() == b"absolute"
    for suffix in ("", "-2", "-3"):
        assert not outside.with_name(outside.name + suffix).exists()


async def test_a_hard_link_out_of_the_layer_is_refused(
    client: ContainerdConnection, registry: ScriptedRegistry
) -> None:
    registry.add("web", "1", ImageBuilder().layer([hard_link("stolen", "../../../../../../../etc/shadow")]).build())
    with pytest.raises(SwarmError):
        await make_images(client).ensure(f"{registry.host}/web:1")
    assert await client.snapshots(DRIVER).list() == ()


@pytest.mark.parametrize("compression", ["gzip", "zstd"])
async def test_decompression_bomb_is_stopped(
    client: ContainerdConnection, registry: ScriptedRegistry, compression: str
) -> None:
    bomb = ImageBuilder().layer([Entry(f"zeros-{n}", bytes(32 << 20)) for n in range(4)], compression).build()
    registry.add("web", "1", bomb)
    settings = RegistrySettings(max_unpacked_layer_bytes=10 << 20, max_unpacked_image_bytes=1 << 40)
    with pytest.raises(SwarmError) as caught:
        await make_images(client, settings).ensure(f"{registry.host}/web:1")
    assert caught.value.code is Code.RESOURCE_EXHAUSTED
    assert "10MiB when unpacked" in caught.value.message
    assert await client.snapshots(DRIVER).list() == ()
    assert await client.content.list() == ()


async def test_total_image_size_limit_is_enforced(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    builder = ImageBuilder()
    for number in range(4):
        builder.layer([random_file(1 << 20, f"part-{number}", number)], "none")
    registry.add("web", "1", builder.build())
    settings = RegistrySettings(max_unpacked_image_bytes=2 << 20)
    with pytest.raises(SwarmError, match="exceeds the limit"):
        await make_images(client, settings).ensure(f"{registry.host}/web:1")
    assert await client.images.list() == ()


async def test_a_registrys_image_gets_an_uploaded_layer_only_if_it_has_its_bytes(
    client: ContainerdConnection, registry: ScriptedRegistry
) -> None:
    uploaded, images = ImageBuilder().layer([Entry("private", b"1")]).build(), make_images(client)
    digest = uploaded.layers[0]
    data = uploaded.blobs[digest]

    async def chunks():
        yield data

    await HeldBlobs(client, SystemClock()).write("shop", ImageBlob(digest=digest, size_bytes=len(data)), 0, chunks())
    await images.unpacker.unpack(
        client.with_lease((await client.leases.create("task")).id),
        [Descriptor(f"{OCI_LAYER}+gzip", digest, len(data))],
        uploaded.diff_ids,
        "the upload",
        fetched=lambda layer: asyncio.sleep(0),
        watch=lambda layer, exists: None,
        origin=LayerOrigin.SWARM,
    )
    by_digest = BuiltImage(uploaded.top, {**uploaded.blobs, digest: bytes(len(data))})
    by_diff_id = ImageBuilder().raw_layer(bytes(1024), diff_id=uploaded.diff_ids[0]).build()
    for name, image in (("digest", by_digest), ("diff", by_diff_id)):
        registry.add(name, "1", image)
        with pytest.raises(SwarmError) as caught:
            await images.ensure(f"{registry.host}/{name}:1")
        assert caught.value.code is Code.CORRUPT
    registry.add("honest", "1", uploaded)
    assert (await images.ensure(f"{registry.host}/honest:1")).chain_id == uploaded.diff_ids[0]


async def test_a_second_upload_of_a_layer_waits_for_the_first(client: ContainerdConnection) -> None:
    data, clock = bytes(2048), FakeClock()  # which never advances, so retries would not help
    blob, blobs = ImageBlob(digest=digest_of(data), size_bytes=len(data)), HeldBlobs(client, clock)
    has_started = asyncio.Event()

    async def chunks():
        yield data[:1024]
        has_started.set()
        for _ in range(10):  # round trips, during which the other upload reaches the write
            await blobs.offset("shop", blob)
        yield data[1024:]

    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        group.create_task(blobs.write("shop", blob, 0, chunks()))
        await has_started.wait()
        await blobs.write("shop", blob, 0, chunks())
    assert await blobs.present() == {"shop": {blob.digest}}
    await blobs.retain(["shop"], {"shop": ()})
    assert not await client.content.exists(blob.digest)
