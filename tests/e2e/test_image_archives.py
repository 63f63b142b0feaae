"""Image import, export, tagging and removal, and pushes to Debian's docker-registry with and without a password."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
import random
import tarfile
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.registry.platforms import Platform
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.util.clock import SystemClock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.components import ImageComponents, build_image_components
from swarmpy.worker.image.fetch import ingest_ref
from swarmpy.worker.image.rootfs_archive import RootfsImportOptions
from tests.support.containerd_process import NAMESPACE, ContainerdProcess
from tests.support.docker_registry import USER, DockerRegistry
from tests.support.image_store import DRIVER, clear
from tests.support.images import (
    Entry,
    ImageBuilder,
    busybox_image,
    index,
    push,
    tar_bytes,
    write_docker_tar,
    write_layout_tar,
)
from tests.support.registries import ScriptedRegistry

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root", "containerd")]


def room(client: ContainerdConnection) -> ImageComponents:
    return build_image_components(
        client,
        DRIVER,
        RegistrySettings(),
        state_dir=Path("/nonexistent"),  # only tasks use it
        clock=SystemClock(),
        rng=random.Random(5),
        platform=Platform("linux", "amd64"),
        retry_policy=RegistryRetryPolicy(attempts=2, first_pause_s=0.01),
    )


async def save(parts: ImageComponents, path: Path, *names: str) -> None:
    with path.open("wb") as out:
        async for piece in parts.exporter.save(names):
            out.write(piece)


@pytest.fixture
def parts(client: ContainerdConnection) -> ImageComponents:
    return room(client)


async def test_oci_layout_survives_import_save_and_reimport(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path
) -> None:
    built = index(index(busybox_image(files=[Entry("x", b"1")]), busybox_image(platform="linux/arm64")))
    write_layout_tar(tmp_path / "in.tar", {"team/web:1": built, "team/other:2": busybox_image(cmd=("other",))})
    loaded = await parts.importer.load(tmp_path / "in.tar")
    assert [image.config.cmd for image in loaded] == [("sh",), ("other",)]
    assert loaded[0].digest == built.digest
    assert await parts.images.ensure("team/web:1") == loaded[0]
    assert (await parts.images.snapshot("t", loaded[0])).mounts[0].type == "overlay"
    await parts.images.remove_snapshot("t")
    await save(parts, tmp_path / "out.tar", "team/web:1", "team/other:2")
    await clear(client)
    again = await room(client).importer.load(tmp_path / "out.tar")
    assert [image.manifest_digest for image in again] == [image.manifest_digest for image in loaded]
    assert [image.name for image in again] == [image.name for image in loaded]


async def test_untagged_image_is_saved_under_its_manifest_digest(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path
) -> None:
    write_layout_tar(tmp_path / "in.tar", {"web:1": index(busybox_image(), busybox_image(platform="linux/arm64"))})
    (loaded,) = await parts.importer.load(tmp_path / "in.tar")
    write_layout_tar(tmp_path / "newer.tar", {"web:1": busybox_image(cmd=("newer",))})
    await parts.importer.load(tmp_path / "newer.tar")
    await save(parts, tmp_path / "out.tar", f"web@{loaded.digest}")
    await clear(client)
    (again,) = await room(client).importer.load(tmp_path / "out.tar")
    assert again.name == f"docker.io/library/web@{loaded.manifest_digest}"


async def test_import_and_pull_write_the_same_layer_concurrently(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path
) -> None:
    built = busybox_image()
    (layer,) = built.layers
    write_layout_tar(tmp_path / "in.tar", {"web:1": built})
    async with client.content.write(ingest_ref(layer), total=len(built.blobs[layer]), expected=layer) as pull:
        await pull.write(built.blobs[layer][:1000])
        await parts.importer.load(tmp_path / "in.tar")
        await pull.write(built.blobs[layer][1000:])
        with pytest.raises(SwarmError) as caught:
            await pull.commit()
        assert caught.value.code is Code.ALREADY_EXISTS


@pytest.mark.parametrize("compress", [False, True])
async def test_docker_save_archive_is_imported(parts: ImageComponents, tmp_path: Path, compress: bool) -> None:
    write_docker_tar(tmp_path / "in.tar", {"web:1": busybox_image(files=[Entry("x", b"1")])})
    if compress:
        (tmp_path / "in.tar").write_bytes(gzip.compress((tmp_path / "in.tar").read_bytes(), 1))
    (image,) = await parts.importer.load(tmp_path / "in.tar")
    assert image.config.cmd == ("sh",)
    assert (await parts.images.ensure("web:1")).chain_id == image.chain_id


async def test_saved_archive_is_readable_by_other_tools(
    parts: ImageComponents, tmp_path: Path, containerd: ContainerdProcess
) -> None:
    write_layout_tar(tmp_path / "in.tar", {"web:1": busybox_image()})
    await parts.importer.load(tmp_path / "in.tar")
    await save(parts, tmp_path / "out.tar", "web:1")
    with tarfile.open(tmp_path / "out.tar") as archive:
        (row,) = json.load(archive.extractfile("manifest.json") or io.BytesIO())
        assert row["RepoTags"] == ["web:1"]
        assert set(row["Layers"]) < set(archive.getnames())
    command = ["ctr", "--address", str(containerd.socket), "--namespace", NAMESPACE, "image", "import"]
    other = await asyncio.create_subprocess_exec(*command, str(tmp_path / "out.tar"), stdout=-1)
    assert b"library/web:1" in (await other.communicate())[0]
    assert other.returncode == 0


@pytest.mark.parametrize(
    ("data", "part"),
    [
        (b"no archive at all", "cannot be read as a tar file"),
        (tar_bytes([Entry("x", b"1")]), "contains no image"),
        (tar_bytes([Entry("manifest.json", b"[]x")]), "manifest.json of"),
        (
            tar_bytes([Entry("manifest.json", b'[{"Config":"gone.json","Layers":[],"RepoTags":["a:1"]}]')]),
            "lacks gone.json",
        ),
        (tar_bytes([Entry("oci-layout", b"{}"), Entry("index.json", b"{}")]), "is not an image manifest"),
    ],
    ids=["noise", "empty", "json", "config", "index"],
)
async def test_invalid_image_archive_is_rejected(
    parts: ImageComponents, tmp_path: Path, data: bytes, part: str
) -> None:
    (tmp_path / "in.tar").write_bytes(data)
    with pytest.raises(SwarmError, match=part):
        await parts.importer.load(tmp_path / "in.tar")


async def test_a_damaged_archive_leaves_nothing(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path
) -> None:
    built = busybox_image()
    write_layout_tar(tmp_path / "in.tar", {"web:1": built})
    data = bytearray((tmp_path / "in.tar").read_bytes())
    place = bytes(data).find(built.blobs[built.layers[0]][:64])
    data[place + 1000] ^= 0xFF
    (tmp_path / "in.tar").write_bytes(data)
    with pytest.raises(SwarmError) as caught:
        await parts.importer.load(tmp_path / "in.tar")
    assert caught.value.code is Code.CORRUPT
    (tmp_path / "in.tar").write_bytes(data[: place + 5000])
    with pytest.raises(SwarmError):
        await parts.importer.load(tmp_path / "in.tar")
    assert await client.content.list() == ()
    assert await client.content.list_ingests() == ()


async def test_unnamed_archive_is_imported_under_the_given_name(parts: ImageComponents, tmp_path: Path) -> None:
    write_layout_tar(tmp_path / "in.tar", {"latest": busybox_image()})
    (image,) = await parts.importer.load(tmp_path / "in.tar", name="mine:3")
    assert image.name.endswith("/mine:3")


@pytest.mark.parametrize("said", ["", "latest"])
async def test_unnamed_image_is_available_by_id(parts: ImageComponents, tmp_path: Path, said: str) -> None:
    """A layout may say nothing of it but a tag, which is no name."""
    write_layout_tar(tmp_path / "in.tar", {said: busybox_image(cmd=("two", said))})
    (image,) = await parts.importer.load(tmp_path / "in.tar")
    row = await parts.catalog.find(image.config_digest)
    assert (row.tags, row.names) == ((), (f"nameless@{image.digest}",))


@pytest.mark.parametrize("in_index", [False, True])
async def test_an_image_of_another_platform_is_loaded_and_pushed_but_not_run(
    parts: ImageComponents, registry: ScriptedRegistry, tmp_path: Path, in_index: bool
) -> None:
    foreign = ImageBuilder().layer([Entry("x", b"1")]).build(platform="linux/arm64")
    write_layout_tar(tmp_path / "in.tar", {"web:1": index(foreign) if in_index else foreign})
    await parts.importer.load(tmp_path / "in.tar")
    (row,) = await parts.catalog.list()
    assert row.image is not None and row.image.config.platform == Platform("linux", "arm64")
    await parts.catalog.tag("web:1", f"{registry.host}/web:arm")
    assert await parts.pusher.push(f"{registry.host}/web:arm") == foreign.digest
    with pytest.raises(SwarmError, match="linux/arm64"):
        await parts.images.ensure("web:1")


async def test_empty_rootfs_archive_imports_as_empty_image(parts: ImageComponents, tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    tree = RootfsImportOptions(Platform("linux", "amd64"), "2024-01-01T00:00:00Z")
    (image,) = await parts.importer.load(tmp_path / "empty", name="empty:1", tree=tree)
    assert await parts.images.ensure("empty:1") == image


async def test_tags_are_added_moved_and_removed(parts: ImageComponents, tmp_path: Path) -> None:
    write_layout_tar(tmp_path / "in.tar", {"web:1": busybox_image(), "web:2": busybox_image(cmd=("two",))})
    one, two = await parts.importer.load(tmp_path / "in.tar")
    catalog = parts.catalog
    await catalog.tag("web:1", "team/other:x")
    await catalog.tag(two.config_digest[7:19], "team/other:x")
    rows = {row.digest: row for row in await catalog.list()}
    assert rows[two.digest].tags == ("team/other:x", "web:2")
    assert rows[one.digest].tags == ("web:1",)
    assert (await catalog.find("team/other:x")).digest == two.digest
    with pytest.raises(SwarmError, match="has the names team/other:x, web:2"):
        await catalog.remove(two.config_digest)
    assert (await catalog.remove("web:2")).deleted == ()
    assert (await catalog.remove("team/other:x")).deleted == (two.config_digest,)
    with pytest.raises(SwarmError, match="there is no image web:2 on this node"):
        await catalog.find("web:2")
    assert [row.digest for row in await catalog.list()] == [one.digest]


async def test_prune_removes_untagged_images_and_with_all_unused_ones(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path
) -> None:
    write_layout_tar(tmp_path / "a.tar", {"web:1": busybox_image()})
    write_layout_tar(tmp_path / "b.tar", {"web:1": busybox_image(cmd=("new",))})
    (old,) = await parts.importer.load(tmp_path / "a.tar")
    (new,) = await parts.importer.load(tmp_path / "b.tar")
    catalog = parts.catalog
    assert (await catalog.prune(PruneFilter(before=0.0))).deleted == ()
    assert (await catalog.prune(PruneFilter())).deleted == (old.config_digest,)
    pruned = await catalog.prune(PruneFilter(), every=True)
    assert pruned.deleted == (new.config_digest,)
    assert pruned.reclaimed_bytes > 1_000_000
    assert await client.snapshots(DRIVER).list() == ()


@pytest.mark.needs("docker-registry")
@pytest.mark.parametrize("password", [False, True])
async def test_push_and_pull_with_debian_registry(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path, password: bool
) -> None:
    auth = USER if password else None
    with DockerRegistry(password=password) as registry:
        name = f"{registry.host}/team/web:1"
        write_layout_tar(tmp_path / "in.tar", {"web:1": busybox_image(files=[Entry("x", bytes(3 << 20))])})
        (image,) = await parts.importer.load(tmp_path / "in.tar")
        await parts.catalog.tag("web:1", name)
        if password:
            with pytest.raises(SwarmError, match="requires a login for"):
                await parts.pusher.push(name)
        assert await parts.pusher.push(name, auth=auth) == image.manifest_digest
        await parts.catalog.tag("web:1", f"{registry.host}/team/again:1")
        assert await parts.pusher.push(f"{registry.host}/team/again:1", auth=auth) == image.manifest_digest
        await clear(client)
        assert (await room(client).images.ensure(name, auth=auth)).manifest_digest == image.manifest_digest


@pytest.mark.needs("docker-registry")
@pytest.mark.parametrize("docker", [False, True])
async def test_push_compresses_uncompressed_layers(
    parts: ImageComponents, client: ContainerdConnection, tmp_path: Path, docker: bool
) -> None:
    builder = ImageBuilder(docker=docker).layer([Entry("a", bytes(3 << 20))], "none").layer([Entry("b", b"1")])
    write_layout_tar(tmp_path / "in.tar", {"web:1": builder.build()})
    (image,) = await parts.importer.load(tmp_path / "in.tar")
    with DockerRegistry() as registry:
        name = f"{registry.host}/web:1"
        await parts.catalog.tag("web:1", name)
        digest = await parts.pusher.push(name)
        assert await parts.pusher.push(name) == digest != image.manifest_digest
        assert (await parts.catalog.find(f"{registry.host}/web@{digest}")).id == image.config_digest
        await parts.catalog.remove(image.config_digest, force=True)
        assert await client.content.list() == ()
        pulled = await room(client).images.ensure(name)
    assert (pulled.manifest_digest, pulled.config_digest) == (digest, image.config_digest)
    assert pulled.size_bytes < 10_000


@pytest.mark.needs("docker-registry")
async def test_image_pushed_with_plain_http_requests_is_pulled(parts: ImageComponents) -> None:
    built = index(busybox_image(docker=True), ImageBuilder().build(platform="linux/s390x"))
    with DockerRegistry() as registry:
        push(registry.url, "library/web", "1", built)
        image = await parts.images.ensure(f"{registry.host}/library/web:1")
        assert image.digest == built.digest
        with pytest.raises(SwarmError) as caught:
            await parts.images.ensure(f"{registry.host}/library/web:2")
        assert caught.value.code is Code.NOT_FOUND
