"""Which volumes a node reports as its own."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.worker.volume.inventory import FIRST_SEARCH_S, local_names, report_local_volumes
from swarmpy.worker.volume.store import Volume, VolumeStore
from tests.support.clock import FakeClock
from tests.support.projects import write_files

MOUNTINFO = """\
20 1 8:1 / / rw - ext4 /dev/sda1 rw
21 20 0:40 / /mnt/shared rw - fuse.glusterfs server:/gv0 rw
22 21 8:2 / /mnt/shared/disk rw - xfs /dev/sdb rw
"""


def bind(path):
    return {"type": "none", "o": "bind", "device": path}


@pytest.mark.parametrize(
    ("fields", "is_local"),
    [
        ({}, True),
        ({"options": bind("/srv/db")}, True),
        ({"options": bind("/mnt/shared-not")}, True),
        ({"options": bind("/mnt/shared/disk/db")}, True),
        ({"options": bind("/mnt/shared/db")}, False),
        ({"options": {"type": "nfs", "device": ":/export"}}, False),
        ({"options": {"type": "tmpfs", "device": "tmpfs"}}, False),
        ({"driver": "nas"}, False),
        ({"task_id": "task"}, False),
    ],
)
def test_only_named_volumes_on_the_nodes_own_disks_are_local(tmp_path, fields, is_local):
    names = local_names(VolumeStore(tmp_path, FakeClock()), [Volume(name="db", **fields)], MOUNTINFO)
    assert names == ({"db"} if is_local else set())


async def test_each_change_is_reported(tmp_path):
    clock = FakeClock()
    reports = asyncio.Queue()
    VolumeStore(tmp_path, clock).ensure("old")
    volumes = VolumeStore(tmp_path, clock)
    async with asyncio.TaskGroup() as group:
        reporter = group.create_task(
            report_local_volumes(volumes, clock, lambda one: reports.put_nowait(set(one.copies)), set)
        )
        assert await reports.get() == {"old"}
        volumes.ensure("new")
        assert await reports.get() == {"old", "new"}
        volumes.remove("old")
        assert await reports.get() == {"new"}
        reporter.cancel()


async def test_paths_are_examined_at_the_start_and_when_a_task_mounts_them(tmp_path):
    (tmp_path / "file").touch()
    expected = {str(tmp_path): True, f"{tmp_path}/file": False, "/dev/null": False, "/var/log": False}
    volumes, reports, later = VolumeStore(tmp_path, FakeClock()), asyncio.Queue(), tmp_path / "later"
    async with asyncio.TaskGroup() as group:
        reporter = group.create_task(
            report_local_volumes(volumes, FakeClock(), reports.put_nowait, lambda: {*expected, str(later)})
        )
        assert (await reports.get()).directories == expected
        later.mkdir()
        volumes.announce_paths([str(later)])
        assert (await reports.get()).directories == expected | {str(later): True}
        reporter.cancel()


async def test_a_database_that_a_task_creates_in_a_directory_is_reported(tmp_path):
    write_files(tmp_path, {"photos/a.jpg": "x", "photos/cache/thumbs.db": "x", "wiki/page": "x"})
    clock, reports, paths = FakeClock(), asyncio.Queue(), {f"{tmp_path}/photos", f"{tmp_path}/wiki"}
    async with asyncio.TaskGroup() as group:
        volumes = VolumeStore(tmp_path, clock)
        reporter = group.create_task(report_local_volumes(volumes, clock, reports.put_nowait, lambda: paths))
        assert not (await reports.get()).databases
        write_files(tmp_path, {"wiki/data/app.sqlite3": "x"})
        await clock.advance(FIRST_SEARCH_S)
        assert (await clock.run_until_complete(reports.get())).databases == {f"{tmp_path}/wiki"}
        reporter.cancel()
