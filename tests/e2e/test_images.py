"""Image pulls from a faulty registry into a real containerd: unpacking, sharing and retention."""

from __future__ import annotations

import asyncio
from pathlib import Path
from subprocess import PIPE

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.platforms import Platform
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import Container
from swarmpy.worker.image.fetch import ingest_ref
from swarmpy.worker.image.types import Image, PullEvent, PullStage, RootfsSnapshot, image_labels
from tests.support.image_store import DRIVER, make_images, mounted, random_file
from tests.support.images import Entry, ImageBuilder, busybox_image, index
from tests.support.registries import ScriptedRegistry, Stall, Status, Truncate, WrongContent

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root", "containerd")]


async def test_pulled_image_is_unpacked_and_ready_for_a_container(
    client: ContainerdConnection, registry: ScriptedRegistry, tmp_path: Path
) -> None:
    built = index(
        busybox_image(files=[Entry("hello", b"world", 0o640, uid=1000, gid=1000)], env=("A=b",)),
        busybox_image(platform="linux/arm64"),
    )
    registry.add("library/web", "1", built)
    images = make_images(client)
    image = await images.ensure(f"{registry.host}/library/web:1")
    assert (image.name, image.digest) == (f"{registry.host}/library/web:1", built.digest)
    assert image.config.env == ("A=b",)
    made = await images.snapshot("task", image)
    with mounted(made.mounts, tmp_path / "root") as root:
        found = (root / "hello").stat()
        assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (1000, 1000, 0o640)
        shown = await asyncio.create_subprocess_exec("chroot", root, "/bin/cat", "/hello", stdout=PIPE)
        assert (await shown.communicate())[0] == b"world"
        (root / "written").write_bytes(bytes(100_000))
    assert (await images.usage("task")).size_bytes >= 100_000
    assert made.is_new
    assert await images.snapshot("task", image) == RootfsSnapshot(await images.mounts("task"), is_new=False)
    assert await images.snapshots() == ("task",)
    await images.remove_snapshot("task")
    await images.remove_snapshot("task")
    assert await images.snapshots() == ()
    assert await client.leases.list() == ()
    asked = len(registry.requests)
    assert await images.ensure(f"{registry.host}/library/web:1") == image
    assert await images.ensure(f"{registry.host}/library/web:9@{built.digest}") == image.with_name(
        f"{registry.host}/library/web@{built.digest}"
    )
    assert len(registry.requests) == asked


async def test_concurrent_requests_share_one_pull(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    registry.add("web", "1", busybox_image())
    images = make_images(client)
    events: list[PullEvent] = []
    found = await asyncio.gather(*(images.ensure(f"{registry.host}/web:1", watch=events.append) for _ in range(20)))
    assert len({image.manifest_digest for image in found}) == 1
    assert len(registry.requests_of_kind("blob")) == 2
    stages = [event.stage for event in events if event.digest]
    assert {PullStage.FETCHING, PullStage.FETCHED, PullStage.UNPACKING, PullStage.DONE} <= set(stages)


async def test_pull_continues_when_the_first_caller_is_cancelled(
    client: ContainerdConnection, registry: ScriptedRegistry
) -> None:
    registry.add("web", "1", busybox_image(files=[random_file(3 << 20)]))
    registry.fail("blob", Stall(200_000), times=1)
    images = make_images(client)
    begun = asyncio.Event()
    first = asyncio.ensure_future(
        images.ensure(f"{registry.host}/web:1", watch=lambda event: begun.set() if event.digest else None)
    )
    await begun.wait()
    second = asyncio.ensure_future(images.ensure(f"{registry.host}/web:1"))
    await asyncio.sleep(0)
    first.cancel()
    assert (await second).config.cmd == ("sh",)
    with pytest.raises(asyncio.CancelledError):
        await first


async def test_images_that_share_layers_fetch_them_once(
    client: ContainerdConnection, registry: ScriptedRegistry
) -> None:
    for place in range(3):
        registry.add("web", str(place), busybox_image(files=[Entry("which", b"%d" % place)]))
    images = make_images(client)
    await asyncio.gather(*(images.ensure(f"{registry.host}/web:{place}") for place in range(3)))
    layers = [asked.path for asked in registry.requests_of_kind("blob") if busybox_image().layers[0] in asked.path]
    assert len(layers) == 1


async def test_interrupted_pull_resumes(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    built = ImageBuilder().layer([random_file(6 << 20)], "none").build()
    registry.add("web", "1", built)
    images = make_images(client, attempts=1)
    size = len(built.blobs[built.layers[0]])
    # The configuration comes first; what fails is the layer.
    registry.fail("blob", WrongContent(built.blobs[built.manifest["config"]["digest"]]), times=1)
    registry.fail("blob", Truncate(4 << 20), times=1)
    registry.fail("blob", Status(503), times=1)
    with pytest.raises(SwarmError) as caught:
        await images.ensure(f"{registry.host}/web:1")
    assert caught.value.retryable
    held = await client.content.status(ingest_ref(built.layers[0]))
    assert 3 << 20 <= held.offset <= 4 << 20
    # Another worker, after a restart, knows nothing but what containerd has.
    await make_images(client).ensure(f"{registry.host}/web:1")
    assert registry.requests_of_kind("blob")[-1].headers["Range"] == f"bytes={held.offset}-"
    assert held.offset < size


@pytest.mark.parametrize(
    ("fault", "code"),
    [
        (WrongContent(b"x" * 200), Code.UNAVAILABLE),
        (Status(404), Code.NOT_FOUND),
        (Status(403), Code.PERMISSION_DENIED),
        (Status(401, {"WWW-Authenticate": 'Basic realm="x"'}), Code.UNAUTHENTICATED),
    ],
    ids=["short", "404", "403", "401"],
)
async def test_layer_download_failure_is_reported(
    client: ContainerdConnection, registry: ScriptedRegistry, fault: WrongContent | Status, code: Code
) -> None:
    built = ImageBuilder().layer([random_file(1 << 20)], "none").build()
    registry.add("web", "1", built)
    registry.fail("blob", WrongContent(built.blobs[built.manifest["config"]["digest"]]), times=1)
    registry.fail("blob", fault, times=9)
    with pytest.raises(SwarmError) as caught:
        await make_images(client).ensure(f"{registry.host}/web:1")
    assert caught.value.code is code
    assert f"{registry.host}/web:1" in caught.value.message
    assert await client.images.list() == ()


async def test_layer_with_wrong_digest_leaves_nothing_behind(
    client: ContainerdConnection, registry: ScriptedRegistry
) -> None:
    built = ImageBuilder().layer([random_file(2 << 20)], "none").build()
    registry.add("web", "1", built)
    registry.blobs[built.layers[0]] = bytes(len(built.blobs[built.layers[0]]))
    with pytest.raises(SwarmError) as caught:
        await make_images(client).ensure(f"{registry.host}/web:1")
    assert caught.value.code is Code.CORRUPT
    assert "digest mismatch for" in caught.value.message
    assert await client.content.list_ingests() == ()
    assert await client.content.list() == ()


async def test_layer_with_wrong_diff_id_is_rejected(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    built = ImageBuilder().raw_layer(b"\0" * 1024, "none", diff_id="sha256:" + "ab" * 32).build()
    registry.add("web", "1", built)
    with pytest.raises(SwarmError) as caught:
        await make_images(client).ensure(f"{registry.host}/web:1")
    assert caught.value.code is Code.CORRUPT
    assert "damaged or forged" in caught.value.message
    assert await client.snapshots(DRIVER).list() == ()


async def test_other_platforms_are_refused(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    registry.add("arm", "1", busybox_image(platform="linux/arm64"))
    registry.add("both", "1", index(busybox_image(platform="linux/arm64"), busybox_image(platform="linux/s390x")))
    images = make_images(client)
    with pytest.raises(SwarmError, match="is built for linux/arm64, not linux/amd64"):
        await images.ensure(f"{registry.host}/arm:1")
    with pytest.raises(SwarmError, match="available platforms: linux/arm64, linux/s390x"):
        await images.ensure(f"{registry.host}/both:1")
    found = await images.ensure(f"{registry.host}/both:1", platform=Platform("linux", "arm64"))
    assert found.config.platform == Platform("linux", "arm64")


async def test_authentication_failure_is_not_shared_between_callers(client: ContainerdConnection) -> None:
    async with ScriptedRegistry("bearer") as registry:
        registry.add("web", "1", busybox_image())
        images = make_images(client)
        bad, good = await asyncio.gather(
            images.ensure(f"{registry.host}/web:1", auth=Credentials("anna", "wrong")),
            images.ensure(f"{registry.host}/web:1", auth=Credentials("anna", "secret")),
            return_exceptions=True,
        )
    assert isinstance(good, Image)
    # Whoever comes second finds the image here.
    assert bad == good or (isinstance(bad, SwarmError) and bad.code is Code.UNAUTHENTICATED)


async def test_a_refreshed_tag_moves(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    old, new = busybox_image(), busybox_image(cmd=("new",))
    registry.add("web", "1", old)
    images = make_images(client)
    await images.ensure(f"{registry.host}/web:1")
    registry.add("web", "1", new)
    assert (await images.ensure(f"{registry.host}/web:1")).digest == old.digest
    assert (await images.ensure(f"{registry.host}/web:1", refresh=True)).digest == new.digest
    names = sorted(record.name for record in await client.images.list())
    assert names == sorted(f"{registry.host}/web{end}" for end in (":1", f"@{old.digest}", f"@{new.digest}"))


async def test_missing_snapshots_are_restored(client: ContainerdConnection, registry: ScriptedRegistry) -> None:
    built = busybox_image()
    registry.add("web", "1", built)
    image = await make_images(client).ensure(f"{registry.host}/web:1")
    await client.snapshots(DRIVER).remove(image.chain_id)
    asked = len(registry.requests)
    await make_images(client).ensure(f"{registry.host}/web:1")
    assert len(registry.requests) == asked, "unpacked again from what is here"
    await client.snapshots(DRIVER).remove(image.chain_id)
    await client.content.delete(built.layers[0])
    await make_images(client).ensure(f"{registry.host}/web:1")
    assert await client.snapshots(DRIVER).exists(image.chain_id)


async def test_image_used_by_a_container_is_not_removed(
    client: ContainerdConnection, registry: ScriptedRegistry
) -> None:
    registry.add("web", "1", busybox_image())
    images = make_images(client)
    image = await images.ensure(f"{registry.host}/web:1")
    await images.snapshot("task", image)
    await client.containers.create(Container("task", image.name, image_labels(image), {}, images.snapshotter, "task"))
    with pytest.raises(SwarmError, match="is used by container task"):
        await images.catalog.remove(f"{registry.host}/web:1")
    assert (await images.catalog.prune(PruneFilter(), every=True)).deleted == ()
    await client.containers.delete("task")
    removed = await images.catalog.remove(f"{registry.host}/web:1")
    assert removed.deleted == (image.config_digest,)
    assert removed.reclaimed_bytes > 1_000_000
    # The container's own snapshot keeps those below it until it is dropped.
    assert await client.snapshots(DRIVER).exists(image.chain_id)
    await images.remove_snapshot("task")
