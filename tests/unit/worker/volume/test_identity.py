"""The identity of a volume's data, as a node reports and checks it."""

from __future__ import annotations

import asyncio
import shutil

import pytest
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.errors import SwarmError
from swarmpy.reasons import Reason
from swarmpy.worker.volume.inventory import SCAN_INTERVAL_S, USE_INTERVAL_S, record_running_uses, report_local_volumes
from swarmpy.worker.volume.store import DataDirectory, Volume, VolumeStore
from tests.support.clock import FakeClock, settle


def store_with_data(tmp_path):
    clock = FakeClock()
    store = VolumeStore(tmp_path, clock)
    store.ensure("db")
    (store.data_dir("db") / "rows").write_text("1")
    store.record_use("db", "db/1")
    return store, clock, store.identify(store.get("db"))


def assert_missing(store, copy):
    with pytest.raises(SwarmError) as raised:
        store.require_copy("db", copy)
    assert raised.value.reason is Reason.DATA_MISSING


async def test_new_volume_of_the_same_name_is_other_data(tmp_path):
    store, clock, copy = store_with_data(tmp_path)
    shutil.rmtree(store.directory())
    assert_missing(store, copy)
    assert store.find("db") is None
    await clock.advance(1)
    store.ensure("db")
    store.record_use("db", "other/1")
    assert_missing(store, copy)


def test_empty_mount_point_is_not_the_data(tmp_path):
    store, _, copy = store_with_data(tmp_path)
    store.data_dir("db").rename(tmp_path / "disk")
    assert_missing(store, copy)
    store.data_dir("db").mkdir()
    assert_missing(store, copy)


def test_state_that_was_copied_to_another_disk_is_the_same_data_until_it_is_outdated(tmp_path):
    store, clock, copy = store_with_data(tmp_path / "old")
    shutil.copytree(tmp_path / "old", tmp_path / "new")
    copied = VolumeStore(tmp_path / "new", clock)
    copied.require_copy("db", copy)
    store.record_use("db", "db/1")
    assert_missing(copied, store.identify(store.get("db")))


@pytest.mark.parametrize("gives_up_data", [True, False])
def test_removal_by_name_is_remembered_after_a_restart(tmp_path, gives_up_data):
    store, clock, copy = store_with_data(tmp_path)
    store.remove("db", gives_up_data=gives_up_data)
    assert (copy.removal_key("db") in VolumeStore(tmp_path, clock).removals.keys) == gives_up_data


async def test_disk_that_disappears_and_returns_is_reported(tmp_path):
    store, clock, copy = store_with_data(tmp_path)
    reports = asyncio.Queue()
    async with asyncio.TaskGroup() as group:
        reporter = group.create_task(report_local_volumes(store, clock, reports.put_nowait, set))
        assert (await reports.get()).copies == {"db": copy}
        store.directory().rename(tmp_path / "disk")
        assert_missing(store, copy)
        assert (await reports.get()).copies == {}
        (tmp_path / "disk").rename(tmp_path / "volumes")
        await settle()
        await clock.advance(SCAN_INTERVAL_S)
        assert (await reports.get()).copies == {"db": copy}
        reporter.cancel()


def test_newly_formatted_disk_is_not_the_data(tmp_path):
    store, _, copy = store_with_data(tmp_path)
    (store.data_dir("db") / "rows").unlink()
    (store.data_dir("db") / "lost+found").mkdir()
    store.require_copy("db", copy)
    assert_missing(store, replace(copy, file_system_id=copy.file_system_id ^ 1))  # their roots have the same inode


def test_directory_that_the_data_has_left_counts_only_once_it_is_adopted(tmp_path):
    store, _, first = store_with_data(tmp_path)
    data = store.data_dir("db")
    shutil.copytree(data.rename(tmp_path / "below"), data)
    store.require_copy("db", first)
    store.record_use("db", "db/1")
    moved = store.identify(store.get("db"))
    data.rename(tmp_path / "disk")
    (tmp_path / "below").rename(data)
    for _ in range(3):  # the replica may still be running on the disk
        assert_missing(store, moved)
        store.advance_uses(store.list())
    store.require_copy("db", store.identify(store.get("db")))
    store.record_use("db", "db/1")
    assert store.identify(store.get("db")).used_at > moved.used_at


def test_unknown_directory_below_a_disk_is_outdated_but_one_on_a_new_disk_is_not():
    volume = Volume(name="db", directories=(DataDirectory(2, is_mounted=True, file_system_id=1),))
    assert volume.has_left(DataDirectory(77))
    assert not volume.has_left(DataDirectory(2, is_mounted=True, file_system_id=2))


async def test_volumes_in_use_advance_with_time(tmp_path):
    store, clock, copy = store_with_data(tmp_path)
    idle = store.ensure("idle")

    async def has_advanced():
        await clock.advance(USE_INTERVAL_S)
        return not copy.continues(store.identify(store.get("db")))

    async with asyncio.TaskGroup() as group:
        recorder = group.create_task(record_running_uses(store, clock, lambda: {"db"}))
        await until(has_advanced, what="the record advances")
        recorder.cancel()
    assert store.get("idle") == idle


def test_snapshot_of_a_running_replica_falls_behind_but_a_lost_last_write_does_not(tmp_path):
    store, clock, _ = store_with_data(tmp_path / "node")
    for name in ("snapshot", "power cut"):
        shutil.copytree(tmp_path / "node", tmp_path / name)
        store.advance_uses(store.list())
    reported = store.identify(store.get("db"))
    assert_missing(VolumeStore(tmp_path / "snapshot", clock), reported)
    VolumeStore(tmp_path / "power cut", clock).require_copy("db", reported)
