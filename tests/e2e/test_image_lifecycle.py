"""Tag checks for tasks and image garbage collection, on a real containerd."""

from __future__ import annotations

import asyncio
import random
import shutil

import pytest

from swarmpy.daemon.node_file import ImageGc
from swarmpy.errors import Code, SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.settings import RegistrySettings
from swarmpy.util.clock import SystemClock
from swarmpy.worker.containerd.types import Container, ImageRecord
from swarmpy.worker.image.access import ImageUser
from swarmpy.worker.image.collector import (
    EXPIRY_INTERVAL_S,
    HISTORY_MIN_AGE_S,
    ContainerdDiskMeter,
    ImageGarbageCollector,
    containerd_free_bytes,
)
from swarmpy.worker.image.components import build_image_components
from swarmpy.worker.image.task_images import CHECK_TIMEOUT_S
from swarmpy.worker.image.types import image_labels
from tests.support.clock import FakeClock
from tests.support.containerd_process import ContainerdProcess
from tests.support.image_store import DRIVER
from tests.support.images import Entry, ImageBuilder, write_layout_tar
from tests.support.registries import Delay, ScriptedRegistry, Status

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root", "containerd")]


def built(word):
    return ImageBuilder().layer([Entry("file", word.encode())]).build({"Cmd": [word]})


class Rig:
    """A node's images. Each image takes 10 % of a disk of which other data takes `other_percent`."""

    def __init__(self, client, registry, state_dir):
        self.client, self.registry = client, registry
        self.clock = FakeClock(SystemClock().now())
        settings = RegistrySettings(keep_versions=1)
        (state_dir / "worker").mkdir(exist_ok=True)
        self.room = build_image_components(
            client, DRIVER, settings, state_dir=state_dir, clock=self.clock, rng=random.Random(1)
        )
        self.tasks = self.room.tasks
        self.events = EventBus(self.clock)
        self.other_percent = 100
        self.in_use = set()
        self.expired = set()
        self.has_managers = True
        self.collector = ImageGarbageCollector(
            ImageGc(), self._open, self._in_use, self._expired, self._disk_use, self.events, self.clock
        )

    async def _open(self):
        return self.room.images

    async def _in_use(self, names):
        if not self.has_managers:
            raise SwarmError(Code.UNAVAILABLE, "no manager")
        return self.in_use.intersection(names)

    async def _expired(self, names):
        return self.expired.intersection(names)

    async def _disk_use(self, _driver):
        return self.other_percent + 10 * len(await self.room.catalog.list())

    def publish(self, word, tag=""):
        self.registry.add("web", tag or word, built(word))
        return f"{self.registry.host}/web:{tag or word}"

    async def prepare(self, name, version_id="s.1"):
        return await self.tasks.ensure(name, task_id="task", version_id=version_id, auth=None, watch=None)

    async def run(self, name, version_id="s.1"):
        """Prepare and remove a task; return the word of its image."""
        image = await self.prepare(name, version_id)
        await self.room.images.remove_snapshot("task")
        return image.config.cmd[0]

    async def load(self, path, name, word):
        write_layout_tar(path / "in.tar", {name: built(word)})
        await self.room.importer.load(path / "in.tar")

    async def collect(self):
        """Run a pass; return the words of the remaining images."""
        await self.collector.collect(self.room.images)
        return {row.image.config.cmd[0] for row in await self.room.catalog.list()}


@pytest.fixture
def rig(client, registry, tmp_path):
    return Rig(client, registry, tmp_path)


async def test_a_tag_is_checked_once_for_each_version(rig, registry):
    name = rig.publish("old", "latest")
    assert await rig.run(name, "s.1") == "old"
    rig.publish("new", "latest")
    assert await rig.run(name, "s.1") == await rig.run(name, "") == "old"
    assert await rig.run(name, "s.2") == "new"
    registry.requests.clear()
    assert await asyncio.gather(*(rig.run(name, "s.3") for _ in range(5))) == ["new"] * 5
    assert await rig.run(f"{name}@{built('old').digest}", "s.4") == "old"
    assert [asked.method for asked in registry.requests if asked.kind != "ping"] == ["HEAD"]


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        ("manifest", Status(401)),
        ("manifest", Status(404)),
        ("manifest", Status(503)),
        ("blob", Status(404)),
        ("blob", Status(429, {"Retry-After": "60"})),
    ],
)
async def test_the_local_image_is_the_fallback_until_the_next_version(rig, registry, kind, fault):
    name = rig.publish("old", "latest")
    await rig.run(name, "s.1")
    rig.publish("new", "latest")
    registry.fail(kind, fault)
    assert await rig.run(name, "s.2") == await rig.run(name, "s.2") == "old"
    await rig.clock.advance(3600)
    assert await rig.run(name, "s.2") == "old"
    assert await rig.run(name, "s.3") == "new"


@pytest.mark.parametrize("has_check_failed", [False, True])
async def test_a_restarted_worker_does_not_check_a_tag_again(rig, client, registry, tmp_path, has_check_failed):
    name = rig.publish("old", "latest")
    await rig.run(name, "s.1")
    if has_check_failed:
        registry.fail("manifest", Status(404))
    await rig.run(name, "s.2")
    rig.publish("new", "latest")
    registry.requests.clear()
    restarted = Rig(client, registry, tmp_path)
    assert await restarted.run(name, "s.2") == "old"
    assert not registry.requests
    assert await restarted.run(name, "s.3") == "new"


async def test_a_hanging_registry_is_abandoned_at_the_deadline(rig, registry):
    name = rig.publish("old", "latest")
    await rig.run(name, "s.1")
    rig.publish("new", "latest")
    hang = Delay(asyncio.Event(), asyncio.Event())
    registry.fail("manifest", hang)
    task = asyncio.create_task(rig.run(name, "s.2"))
    await hang.came.wait()
    await rig.clock.advance(CHECK_TIMEOUT_S)
    hang.word.set()
    assert await task == "old"


async def test_loaded_image_is_kept_when_the_registry_replaces_its_tag(rig, tmp_path):
    name = rig.publish("one", "latest")
    await rig.load(tmp_path, name, "loaded")
    assert await rig.run(name, "s.1") == "one"
    rig.publish("two", "latest")
    assert await rig.run(name, "s.2") == "two"
    assert await rig.collect() == {"loaded", "two"}


async def test_lru_images_are_removed_down_to_the_low_threshold(rig):
    for word in "abcda":
        await rig.run(rig.publish(word))
        await rig.clock.advance(1)
    rig.other_percent = 45
    assert await rig.collect() == set("abcd")
    rig.other_percent = 55
    assert await rig.collect() == set("ad")
    assert rig.collector.removed == {"disk": 2, "history": 0, "expired": 0}
    events = [event async for event in rig.events.follow(1.0, rig.clock.now())]
    assert [event.id for event in events if event.action == "delete"] == [
        built(word).manifest["config"]["digest"] for word in "bc"
    ]
    assert len(await rig.client.snapshots(DRIVER).list()) == 2


async def test_images_of_users_containers_and_services_are_never_collected(rig, tmp_path):
    kept = ("pulled", "pulled-first", "tagged", "loaded", "container", "service", "preparing", "saving")
    names = {word: rig.publish(word) for word in (*kept, "unused")}
    images = rig.room.images
    await images.ensure(names["pulled-first"])
    for number, name in enumerate(names.values()):
        await rig.run(name, f"s.{number}")
    await images.ensure(names["pulled"], refresh=True)
    await rig.room.catalog.tag(names["tagged"], "mine:1")
    await rig.load(tmp_path, "theirs:1", "loaded")
    image = await images.ensure(names["container"])
    await rig.client.containers.create(Container(id="stopped", image=image.name, labels=image_labels(image), spec={}))
    rig.in_use.add(names["service"])
    await rig.prepare(names["preparing"])
    saving = rig.room.exporter.save([names["saving"]])
    await anext(saving)
    assert await rig.collect() == set(kept)
    await saving.aclose()
    await images.remove_snapshot("task")
    assert await rig.collect() == set(kept) - {"preparing", "saving"}


async def test_nothing_is_collected_without_the_managers(rig):
    await rig.run(rig.publish("a"))
    rig.has_managers = False
    with pytest.raises(SwarmError, match="no manager"):
        await rig.collect()
    assert len(await rig.room.catalog.list()) == 1


async def test_image_claimed_during_a_gc_pass_is_kept(rig):
    one, two = rig.publish("a"), rig.publish("b")
    await rig.run(one)
    await rig.run(two)
    chosen = await rig.room.catalog.collectable()
    await rig.prepare(one)
    await rig.room.images.ensure(two, refresh=True)
    assert [await rig.room.catalog.collect(row) for row in chosen] == [False, False]


async def test_excess_old_versions_are_removed_without_disk_pressure(rig):
    rig.other_percent = 0
    pinned = {word: f"{rig.publish(word).rpartition(':')[0]}@{built(word).digest}" for word in "abcde"}
    await rig.room.images.ensure(pinned["a"])
    for name in pinned.values():
        await rig.run(name)
    rig.in_use.add(pinned["b"])
    assert await rig.collect() == set("abcde")
    await rig.clock.advance(2 * HISTORY_MIN_AGE_S)
    rig.room.images.pulled.set()
    assert await rig.collect() == set("abe")


async def test_expired_swarm_images_are_removed_without_a_pull_or_disk_pressure(rig):
    rig.other_percent = 0
    names = {word: f"swarmpy.internal/shop/web@{built(word).digest}" for word in ("kept", "gone", "referenced")}
    for word, name in names.items():
        await rig.run(pulled := f"{rig.publish(word).rpartition(':')[0]}@{built(word).digest}")
        record = await rig.client.images.get(pulled)
        await rig.client.images.create(ImageRecord(name, record.target, record.labels))
        await rig.client.images.delete(pulled)
    assert await rig.collect() == set(names)
    rig.expired = {names["gone"], names["referenced"]}
    rig.in_use.add(names["referenced"])
    await rig.clock.advance(EXPIRY_INTERVAL_S)
    assert await rig.collect() == {"kept", "referenced"}
    assert len(await rig.client.snapshots(DRIVER).list()) == 2


async def test_the_disk_of_a_containerd_without_images_is_measured():
    with ContainerdProcess() as containerd:
        client = await containerd.client()
        try:
            # Only containerd 1.6 has this directory before the first write.
            shutil.rmtree(containerd.directory / "root/io.containerd.content.v1.content", ignore_errors=True)
            assert 0 < await ContainerdDiskMeter(client, SystemClock()).used_percent(DRIVER) <= 100
            assert 0 < await containerd_free_bytes(client) <= shutil.disk_usage(containerd.directory).total
        finally:
            await client.close()


async def test_prune_all_removes_the_spare_tags_of_an_image_in_use(rig, tmp_path):
    catalog = rig.room.catalog
    await rig.load(tmp_path, "web:1", "a")
    await catalog.tag("web:1", "web:2")
    await catalog.tag("web:1", "web:3")
    image = await rig.room.images.ensure("web:2")
    await rig.client.containers.create(Container(id="user", image=image.name, labels=image_labels(image), spec={}))
    assert (await catalog.prune(PruneFilter())).untagged == ()
    pruned = await catalog.prune(PruneFilter(), every=True)
    assert (pruned.untagged, pruned.deleted) == (("web:1", "web:3"), ())


@pytest.mark.parametrize("is_pinned", [False, True])
async def test_a_private_image_runs_only_for_stacks_that_the_registry_accepts(client, tmp_path, is_pinned):
    login = Credentials("anna", "secret")

    async def prepare(name, stack, auth, *, is_restricted=True):
        user = ImageUser(stack, is_restricted)
        await rig.tasks.ensure(name, task_id="task", version_id=f"{stack}.1", auth=auth, watch=None, user=user)

    async with ScriptedRegistry("basic") as registry:
        rig = Rig(client, registry, tmp_path)
        tag = rig.publish("private")
        name = f"{tag}@{built('private').digest}" if is_pinned else tag
        await prepare(tag, "shop", login)
        for auth in (None, Credentials("anna", "wrong")):
            with pytest.raises(SwarmError) as refused:
                await prepare(name, "blog", auth)
            assert refused.value.code is Code.UNAUTHENTICATED
        await prepare(name, "of-an-admin", None, is_restricted=False)
        await prepare(name, "staging", login)
    for stack in ("shop", "staging"):  # neither needs the registry or its credentials again
        await prepare(name, stack, None)
    with pytest.raises(SwarmError):
        await prepare(name, "blog", None)
