"""Volumes by name: which driver has a name, changed options, and the lifetime of anonymous volumes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.worker.containerd.types import Container
from swarmpy.worker.volume.store import Volume, anonymous_name
from tests.support.container_tasks import task
from tests.support.volume_node import VolumeNode
from tests.support.volume_plugin import VolumePluginServer

FIRST = {"type": "none", "o": "bind", "device": "/first"}
SECOND = {**FIRST, "device": "/second"}


@pytest.fixture
def node(tmp_path: Path) -> VolumeNode:
    (tmp_path / "nas").mkdir()
    return VolumeNode(tmp_path)


def serve(tmp_path: Path) -> VolumePluginServer:
    return VolumePluginServer(tmp_path / "plugins" / "nas.sock", tmp_path / "nas")


@pytest.fixture
def plugin(tmp_path: Path, node: VolumeNode) -> Iterator[VolumePluginServer]:
    with serve(tmp_path) as served:
        yield served


async def test_name_known_to_a_plugin_resolves_to_its_volume(tmp_path: Path, node: VolumeNode, plugin) -> None:
    (tmp_path / "nas" / "data").mkdir()
    assert (await node.catalog.provide(Volume(name="data"))).driver == "nas"
    assert (await node.api.create("data", {}, {})).driver == "nas"
    assert (await node.catalog.provide(Volume(name="other"))).driver == ""
    assert [(one.name, one.driver) for one in await node.api.list()] == [("data", "nas"), ("other", "")]


async def test_a_plugin_volume_keeps_labels_and_options(tmp_path: Path, node: VolumeNode, plugin) -> None:
    await node.api.create("data", {"project": "p"}, {"size": "1g"}, "nas")
    restarted = VolumeNode(tmp_path)
    found = await restarted.api.get("data")
    assert (found.labels, found.options) == ({"project": "p"}, {"size": "1g"})
    assert [one.labels for one in await restarted.api.list()] == [found.labels]


async def test_a_plugin_volume_does_not_become_local_while_its_plugin_is_gone(tmp_path: Path, node: VolumeNode) -> None:
    with serve(tmp_path):
        await node.api.create("data", {}, {}, "nas")
    restarted = VolumeNode(tmp_path)
    with pytest.raises(SwarmError, match="volume data belongs to the driver nas") as caught:
        await restarted.catalog.provide(Volume(name="data"))
    assert caught.value.code is Code.UNAVAILABLE
    await restarted.api.remove("data", force=True)
    assert (await restarted.catalog.provide(Volume(name="data"))).driver == ""
    assert (tmp_path / "nas" / "data").is_dir()


async def test_storage_outage_is_not_mistaken_for_a_missing_volume(tmp_path: Path, node: VolumeNode, plugin) -> None:
    await node.api.create("data", {}, {}, "nas")
    plugin.faults = {"VolumeDriver.Get": "backend down", "VolumeDriver.List": "backend down"}
    with pytest.raises(SwarmError, match="backend down"):
        await node.catalog.provide(Volume(name="data"))
    plugin.faults = {}
    (tmp_path / "nas" / "data").rmdir()  # by another node
    assert (await node.catalog.provide(Volume(name="data"))).driver == ""


async def test_unresponsive_plugin_blocks_only_new_names_without_a_driver(tmp_path: Path, node: VolumeNode) -> None:
    node.volumes.ensure("old")
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins" / "nas.spec").write_text(f"unix://{tmp_path}/nobody.sock")
    with pytest.raises(SwarmError, match="volume new may belong to the plugin nas"):
        await node.catalog.provide(Volume(name="new"))
    await node.catalog.provide(Volume(name="old"))
    await node.catalog.provide(Volume(name="t1-abc", task_id="t1"))
    await node.api.create("new", {}, {}, "local")
    assert [one.name for one in node.volumes.list()] == ["new", "old", "t1-abc"]


async def test_a_name_has_one_driver(node: VolumeNode, plugin) -> None:
    node.volumes.ensure("here")
    await node.api.create("there", {}, {}, "nas")
    with pytest.raises(SwarmError, match="volume here already exists with the driver local, not nas"):
        await node.catalog.provide(Volume(name="here", driver="nas"))
    for wanted in (Volume(name="there", driver="local"), Volume(name="there", options=FIRST)):
        with pytest.raises(SwarmError, match="volume there already exists with the driver nas, not local"):
            await node.catalog.provide(wanted)


async def test_changed_options_of_a_plugin_volume_are_refused(node: VolumeNode, plugin) -> None:
    await node.catalog.provide(Volume(name="data", driver="nas", options={"size": "1g", "password": "secret"}))
    await node.catalog.provide(Volume(name="data", driver="nas"))
    with pytest.raises(SwarmError, match=r"volume data was created with other driver options \(size\)"):
        await node.catalog.provide(Volume(name="data", driver="nas", options={"size": "2g", "password": "secret"}))


async def test_changed_options_take_effect_at_their_own_mount_point(node: VolumeNode) -> None:
    first = await node.catalog.provide(Volume(name="data", options=FIRST), update=True)
    second = await node.catalog.provide(Volume(name="data", options=SECOND), update=True)
    assert second.options == SECOND
    assert node.volumes.host_path(second) != node.volumes.host_path(first)
    restarted = await node.catalog.provide(Volume(name="data", options=FIRST))  # an old container
    assert (restarted.options, node.volumes.host_path(restarted)) == (FIRST, node.volumes.host_path(first))
    assert await node.catalog.provide(Volume(name="data"), update=True) == second
    with pytest.raises(SwarmError, match="volume data already exists with other options"):
        await node.api.create("data", {}, FIRST)


async def test_new_options_never_hide_local_data(node: VolumeNode) -> None:
    wanted = Volume(name="data", options=FIRST)
    file = node.volumes.host_path(node.volumes.ensure("data")) / "file"
    file.touch()
    with pytest.raises(SwarmError, match="volume data holds data"):
        await node.catalog.provide(wanted, update=True)
    file.unlink()
    node.containerd.records["old"] = Container("old", spec={"mounts": [{"source": str(file.parent)}]})
    with pytest.raises(SwarmError, match="volume data is used by container old"):
        await node.catalog.provide(wanted, update=True)
    del node.containerd.records["old"]
    assert (await node.catalog.provide(wanted, update=True)).options == FIRST


@pytest.mark.parametrize("label", [STACK_LABEL, OWNER_LABEL])
@pytest.mark.parametrize(("creator", "other"), [("shop_eu", "shop"), ("shop", "shop_eu")])
async def test_a_deployers_task_cannot_mount_another_stacks_volume(node: VolumeNode, label, creator, other) -> None:
    await node.catalog.provide(Volume(name="shop_eu_data", labels={label: creator}))
    with pytest.raises(SwarmError, match=r"belongs to another stack.*--allow volume=shop_eu_data"):
        await node.catalog.provide(Volume(name="shop_eu_data", labels={OWNER_LABEL: other}))
    for labels in ({OWNER_LABEL: creator}, {STACK_LABEL: other}):
        assert (await node.catalog.provide(Volume(name="shop_eu_data", labels=labels))).labels == {label: creator}


async def test_a_deployers_task_can_mount_a_volume_that_was_created_by_hand(node: VolumeNode) -> None:
    await node.catalog.create(Volume(name="shop_data", options=FIRST))
    assert (await node.catalog.provide(Volume(name="shop_data", labels={OWNER_LABEL: "shop"}))).options == FIRST


async def test_a_stack_cannot_drop_the_options_of_its_volume(node: VolumeNode) -> None:
    await node.catalog.provide(Volume(name="data", labels={STACK_LABEL: "a"}, options=FIRST), update=True)
    assert (await node.catalog.provide(Volume(name="data", labels={STACK_LABEL: "b"}), update=True)).options == FIRST
    with pytest.raises(SwarmError, match="volume data mounts /first on this node, but the stack no longer"):
        await node.catalog.provide(Volume(name="data", labels={STACK_LABEL: "a"}), update=True)


@pytest.mark.parametrize("driver", ["", "nas"])
async def test_anonymous_volumes_are_removed_with_their_task_unless_used(node: VolumeNode, plugin, driver: str) -> None:
    names = {key: anonymous_name(*key) for key in (("t1", "/a"), ("t1", "/b"), ("t2", "/a"))}
    for (task_id, _), name in names.items():
        await node.catalog.provide(Volume(name=name, task_id=task_id, driver=driver))
    node.volumes.ensure("t1-mine")
    node.tasks = [task("user", mounts=(Mount(type=MountType.VOLUME, source=names["t1", "/b"], target="/b"),))]
    await node.catalog.remove_task_volumes("t1")
    assert {one.name for one in await node.api.list()} == {names["t1", "/b"], names["t2", "/a"], "t1-mine"}
    assert await node.catalog.owners() == {"t2"}, "or a later sweep would delete the one that was in use"


async def test_a_kept_volume_of_an_earlier_release_survives_sweeps(tmp_path: Path, node: VolumeNode) -> None:
    (tmp_path / "volumes" / "c1-abc" / "_data").mkdir(parents=True)
    (tmp_path / "volumes" / "c1-abc" / "volume.json").write_text('{"name": "c1-abc", "task_id": "c1", "filled": true}')
    await node.catalog.retain_task_volumes("c1")
    await node.catalog.remove_task_volumes("c1")
    assert await node.catalog.owners() == set()
    assert (await node.api.prune(PruneFilter(), every=False)).names == ("c1-abc",)


async def test_prune_spares_named_volumes_of_any_form_and_those_with_options(node: VolumeNode) -> None:
    await node.api.create("a" * 64, {}, {})
    await node.api.create("", {}, FIRST)
    assert (await node.api.prune(PruneFilter(), every=False)).names == ()
    assert (await node.api.prune(PruneFilter(), every=True)).names == ("a" * 64,)
