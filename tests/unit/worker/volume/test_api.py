"""The volume API, and protection of volumes that containers use or will use."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import ANONYMOUS
from swarmpy.worker.containerd.types import Container
from swarmpy.worker.volume.store import anonymous_name
from tests.support.container_tasks import task
from tests.support.volume_node import VolumeNode
from tests.support.volume_plugin import VolumePluginServer


class Node(VolumeNode):
    async def assert_kept(self, name: str, user: str) -> None:
        assert (await self.api.get(name)).used_by == (user,)
        with pytest.raises(SwarmError, match=f"in use by container {user}") as caught:
            await self.api.remove(name)
        assert caught.value.code is Code.FAILED_PRECONDITION
        assert name not in (await self.api.prune(PruneFilter(), every=True)).names


async def test_plugin_volumes_are_listed_and_accessible(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    node = Node(tmp_path)
    api = node.api
    with VolumePluginServer(tmp_path / "plugins" / "nas.sock", tmp_path / "data") as plugin:
        made = await api.create("gv0/a", {}, {"size": "1g"}, "nas:latest")
        assert (made.name, made.driver, made.is_global) == ("gv0/a", "nas", True)
        assert await api.create("gv0/a", {}, {}, "nas") == made == await api.get("gv0/a")
        assert plugin.calls_to("VolumeDriver.Create") == [{"Name": "gv0/a", "Opts": {"size": "1g"}}]
        node.volumes.ensure("own")
        assert [(one.name, one.driver) for one in await api.list()] == [("gv0-a", "nas"), ("own", "")]
        assert (await api.prune(PruneFilter(), every=True)).names == ("own",)
        await api.remove("gv0/a")
        with pytest.raises(SwarmError, match="there is no volume"):
            await api.remove("gv0/a")


async def test_dead_plugin_does_not_block_listing(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "nas.spec").write_text(f"unix://{tmp_path}/nas.sock")
    node = Node(tmp_path)
    api, drivers = node.api, node.drivers
    node.volumes.ensure("own")
    with VolumePluginServer(tmp_path / "nas.sock", tmp_path / "data"):
        assert await drivers.names() == ("nas",)
    async with asyncio.timeout(30.0):  # time stands still for who tries again
        assert [one.name for one in await api.list()] == ["own"]
        with pytest.raises(SwarmError, match="the volume driver nas cannot be reached") as caught:
            await api.get("perhaps-its")
    assert caught.value.code is Code.UNAVAILABLE


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


async def test_a_volume_that_a_container_mounts_is_kept(node: Node) -> None:
    node.volumes.ensure("data")
    spec = {"mounts": [{"source": str(node.volumes.data_dir("data")), "destination": "/d"}]}
    node.containerd.records["one"] = Container("one", spec=spec)
    await node.assert_kept("data", "one")


async def test_a_volume_that_a_container_will_mount_is_kept(node: Node) -> None:
    for name in ("data", "data-1", "other"):
        node.volumes.ensure(name)
    node.containerd.records["one"] = Container("one")  # it has no spec before its first start
    node.tasks = [
        task("one", mounts=(Mount(type=MountType.VOLUME, source="data", target="/d"),)),
        task("two", mounts=(Mount(type=MountType.VOLUME, source="data-{{.Task.Slot}}", target="/d"),)),
        task("bad", mounts=(Mount(type=MountType.VOLUME, source="{{.Nothing}}", target="/d"),)),
        task("bind", mounts=(Mount(type=MountType.BIND, source="other", target="/d"),)),
    ]
    await node.assert_kept("data", "one")
    await node.assert_kept("data-1", "two")
    assert [volume.name for volume in node.volumes.list()] == ["data", "data-1"]


async def test_anonymous_volume_is_kept_during_container_creation(node: Node) -> None:
    name = anonymous_name("one", "/d")
    node.volumes.ensure(name, task_id="one")
    node.volumes.ensure("named")
    node.tasks = [task("one", mounts=(Mount(type=MountType.VOLUME, target="/d"),))]
    await node.assert_kept(name, "one")
    assert [volume.name for volume in node.volumes.list()] == [name]
    node.tasks = []
    assert (await node.api.prune(PruneFilter(), every=False)).names == (name,)


async def test_sizes_are_reported_on_request_except_for_mounted_volumes(node: Node) -> None:
    full = node.volumes.ensure("full")
    (node.volumes.host_path(full) / "file").write_bytes(b"x" * 100_000)
    node.volumes.ensure("empty")
    node.volumes.ensure("nas", options={"type": "nfs", "device": ":/export"})
    empty, whole, nas = [volume.size_bytes for volume in await node.api.list(sizes=True)]
    assert (empty, nas) == (0, None)
    assert whole is not None and whole >= 100_000
    assert {volume.size_bytes for volume in await node.api.list()} == {None}


async def test_anonymous_volumes_have_the_anonymous_label(node: Node) -> None:
    node.volumes.ensure(anonymous_name("one", "/d"), task_id="one")
    await node.api.create("", {"a": "b"}, {})
    await node.api.create("named", {"a": "b"}, {})
    assert [ANONYMOUS in one.labels for one in await node.api.list() if one.name != "named"] == [True, True]
    assert (await node.api.get("named")).labels == {"a": "b"}
    pruned = await node.api.prune(PruneFilter(labels={ANONYMOUS: ""}), every=True)
    assert (len(pruned.names), [volume.name for volume in node.volumes.list()]) == (2, ["named"])


async def test_prune_skips_the_volumes_of_services_that_scale_to_zero(tmp_path) -> None:
    node = VolumeNode(tmp_path)
    node.reserved = ["wiki", "db-*"]
    for name in ("wiki", "db-1", "other"):
        await node.api.create(name, {}, {})
    assert (await node.api.prune(PruneFilter(), every=True)).names == ("other",)


async def test_only_a_stacks_own_named_volumes_are_listed_and_removed(node: Node) -> None:
    for name, stack in (("shop_db", "shop"), ("shared", "shop"), ("shop_eu_db", "shop_eu"), ("shop_external", "")):
        node.volumes.ensure(name, labels={STACK_LABEL: stack})
    node.volumes.ensure("shop_anonymous", labels={STACK_LABEL: "shop"}, task_id="t")
    assert [volume.name for volume in await node.api.list_of_stack("shop", "")] == ["shared", "shop_db"]
    assert not await node.api.list_of_stack("", "")
    for name in ("shared", "shop_eu_db", "shop_external", "shop_anonymous"):
        with pytest.raises(SwarmError, match="there is no volume"):
            await node.api.remove_of_stack("shop", "shop_", name)
    await node.api.remove_of_stack("shop", "", "shop_db")
    assert len(node.volumes.list()) == 4
