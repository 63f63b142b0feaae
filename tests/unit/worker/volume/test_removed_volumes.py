"""Volumes that a deployer removes: how long they are kept, and how they come back."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from scripts.cluster.polling import until
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.removed_volume import MAX_KEPT_S, deletion_time, kept_until, original_name, removed_name
from swarmpy.model.storage.volume import is_volume_name
from swarmpy.model.storage.volume_claim import slot_key
from swarmpy.model.storage.volume_transfer import replaced_name, staging_name
from swarmpy.model.workload.helper_services import loader_name
from swarmpy.worker.volume.expiry import CHECK_INTERVAL_S, OVERDUE_WAIT_S, delete_expired_volumes
from swarmpy.worker.volume.store import Volume
from tests.support.clock import FakeClock
from tests.support.volume_node import VolumeNode
from tests.support.volume_plugin import VolumePluginServer

SHOP = {STACK_LABEL: "shop"}
NOW = 1_800_000_000


class Node(VolumeNode):
    def __init__(self, state: Path) -> None:
        self.clock = FakeClock()
        super().__init__(state, self.clock)

    def write(self, name: str, text: str) -> None:
        self.volumes.ensure(name, labels=SHOP)
        (self.volumes.data_dir(name) / "rows").write_text(text)

    def rows(self) -> dict[str, str]:
        return {v.name: (self.volumes.data_dir(v.name) / "rows").read_text() for v in self.volumes.list()}

    async def remove_as_deployer(self, name: str = "shop_db") -> str:
        return await self.api.remove_of_stack("shop", "shop_", name)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    node = Node(tmp_path / "state")
    node.write("shop_db", "old")
    return node


@pytest.mark.parametrize(
    ("data_since", "kept_s"),
    [(NOW - 3600, 3600), (NOW - 2 * MAX_KEPT_S, MAX_KEPT_S), (0, MAX_KEPT_S), (NOW + 1, MAX_KEPT_S)],
    ids=["young", "old", "unknown", "from the future"],
)
def test_data_is_kept_for_its_age_up_to_seven_days(data_since, kept_s):
    assert kept_until(data_since, NOW) == NOW + kept_s


def test_a_removed_volumes_name_has_its_deadline():
    assert removed_name("db", NOW) == "db.removed-until-20270115T080000Z"
    assert (deletion_time(removed_name("db", NOW)), original_name(removed_name("db", NOW))) == (NOW, "db")
    assert is_volume_name(removed_name("x" * 255, NOW))
    assert deletion_time("db.removed-until-20271399T080000Z") is None


async def test_a_deployer_can_neither_delete_nor_mount_what_it_has_removed(node):
    await node.clock.advance(3600)
    kept = await node.remove_as_deployer()
    assert node.rows() == {kept: "old"} and deletion_time(kept) == node.clock.now() + 3600
    assert len(node.volumes.removals.keys) == 1  # so a new replica does not wait for the data
    assert not await node.api.list_of_stack("shop", "shop_")
    with pytest.raises(SwarmError, match="there is no volume"):
        await node.remove_as_deployer(kept)
    with pytest.raises(SwarmError, match="name of a removed volume"):
        await node.catalog.provide(Volume(name=kept, labels=SHOP))
    assert await node.api.remove_of_stack("shop", "", kept) == "" and not node.rows()


async def test_a_second_removal_does_not_replace_the_first(node):
    first = await node.remove_as_deployer()
    node.write("shop_db", "new")
    second = await node.remove_as_deployer()
    assert node.rows() == {first: "old", second: "new"}


async def test_a_deployer_cannot_remove_a_plugins_volume(node, tmp_path):
    (tmp_path / "data").mkdir()
    with VolumePluginServer(tmp_path / "state/plugins/nas.sock", tmp_path / "data") as plugin:
        await node.api.create("shop_nas", SHOP, {}, "nas")
        with pytest.raises(SwarmError, match="ask an admin") as caught:
            await node.remove_as_deployer("shop_nas")
        assert caught.value.code is Code.PERMISSION_DENIED and not plugin.calls_to("VolumeDriver.Remove")


async def test_a_removed_volume_is_deleted_at_its_deadline_unless_it_is_being_recovered(node):
    node.write("shop_logs", "logs")
    await node.clock.advance(3600)
    kept, expiring = await node.remove_as_deployer(), await node.remove_as_deployer("shop_logs")
    await node.transfers.stage_recovery("t1", "shop_db", kept)
    await node.clock.advance(3599)
    node.write("shop_young", "young")
    young = await node.remove_as_deployer("shop_young")
    task = asyncio.create_task(delete_expired_volumes(node.catalog, node.clock))
    try:
        await until(lambda: node.volumes.find(young) is None, what="the young volume is deleted")
        assert node.volumes.find(expiring) is not None

        async def has_expired() -> bool:
            await node.clock.advance(CHECK_INTERVAL_S)
            return node.volumes.find(expiring) is None

        await until(has_expired, what="the older volume is deleted")
        assert node.volumes.find(kept) is not None
    finally:
        task.cancel()


@pytest.mark.parametrize(("jumps_at_boot", "kept_s"), [(False, 7200), (True, OVERDUE_WAIT_S)])
async def test_a_clock_that_jumps_ahead_does_not_delete_a_removed_volume(node, jumps_at_boot, kept_s):
    async def advance(seconds: float) -> None:
        await node.clock.advance(seconds)
        await until(node.clock.has_sleepers, what="the check has ended")

    await node.clock.advance(7200)
    kept = await node.remove_as_deployer()
    node.clock.shift_wall_clock(2 * MAX_KEPT_S if jumps_at_boot else 0)
    task = asyncio.create_task(delete_expired_volumes(node.catalog, node.clock))
    try:
        await advance(0)
        node.clock.shift_wall_clock(2 * MAX_KEPT_S)
        await advance(kept_s - 1)
        assert node.rows() == {kept: "old"}
        await advance(CHECK_INTERVAL_S)
        await until(lambda: node.volumes.find(kept) is None, what="the volume is deleted")
    finally:
        task.cancel()


async def test_a_recovery_keeps_what_it_replaces_and_a_failed_one_loses_nothing(node):
    since = node.volumes.get("shop_db").data_since
    await node.clock.advance(60)
    kept = await node.remove_as_deployer()
    node.write("shop_db", "new")
    await node.transfers.stage_recovery("t1", "shop_db", kept)
    await node.api.remove(staging_name("shop_db", "t1"))  # as the leader does after a failure
    assert node.rows() == {kept: "old", "shop_db": "new"}
    await node.transfers.stage_recovery("t2", "shop_db", kept)
    for _ in range(2):
        assert await node.transfers.swap("t2", ["shop_db"]) == [replaced_name("shop_db", "t2")]
    assert node.rows() == {"shop_db": "old", replaced_name("shop_db", "t2"): "new"}
    recovered = node.volumes.get("shop_db")
    assert recovered.data_since == since and recovered.labels[STACK_LABEL] == "shop"
    assert node.volumes.identify(recovered).removal_key("shop_db") not in node.volumes.removals.keys


@pytest.mark.parametrize(("data_since", "kept_s"), [(0.0, MAX_KEPT_S), (400.0, 600.0)], ids=["import", "move"])
async def test_transferred_data_is_as_old_as_its_source_or_else_old(node, data_since, kept_s):
    async with node.transfers.open_staging("t1", "shop_db", SHOP, data_since=data_since):
        pass
    await node.transfers.swap("t1", ["shop_db"])
    assert deletion_time(await node.remove_as_deployer()) == node.clock.now() + kept_s


@pytest.mark.parametrize(("saved_at", "data_since"), [(1001.0, 1000.0), (999.0, 0.0)])
async def test_a_restore_has_the_age_of_the_volume_unless_the_backup_is_older(node, saved_at, data_since):
    async with node.transfers.open_staging("t1", "shop_db", SHOP):
        await node.api.date_restored(staging_name("shop_db", "t1"), "shop_db", saved_at)
    assert node.volumes.get(staging_name("shop_db", "t1")).data_since == data_since


async def test_a_restored_copy_belongs_to_the_stack_that_first_mounts_it(node):
    async with node.transfers.open_staging("t1", "pr_data", {}):
        pass
    # The task that loads a dump has the labels of the original's stack.
    await node.catalog.provide(Volume(name=staging_name("pr_data", "t1"), labels={STACK_LABEL: "shop"}))
    node.volumes.record_use(staging_name("pr_data", "t1"), slot_key(loader_name("shop_db", "t1"), 1))
    await node.transfers.swap("t1", ["pr_data"])
    node.volumes.ensure("pr_by_hand")
    for name, stack in (("pr_data", "pr"), ("pr_data", "other"), ("pr_by_hand", "pr")):
        await node.catalog.provide(Volume(name=name, labels={STACK_LABEL: stack}))
    assert [volume.name for volume in await node.api.list_of_stack("pr", "")] == ["pr_data"]
