"""A restore of files replaces the volume's directory only when it is complete, and never fills the disk."""

import asyncio
import os
import shutil
from types import SimpleNamespace

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.worker.backup.restore import MIN_FREE_BYTES, raise_when_full, restore_directory, restore_files
from tests.support.clock import FakeClock

POINT = BackupPoint(id="a", size_bytes=5 << 30)


@pytest.fixture
def data(tmp_path, monkeypatch):
    set_free_space(monkeypatch, 2 * MIN_FREE_BYTES)
    (tmp_path / "_data").mkdir()
    return tmp_path / "_data"


def set_free_space(monkeypatch, free_bytes):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free_bytes))


async def test_a_restore_stops_before_the_disk_is_full(data, monkeypatch):
    async def restore(point, wrapper):
        (data.parent / "_restore/_data/half").mkdir(parents=True)
        await asyncio.Event().wait()

    set_free_space(monkeypatch, MIN_FREE_BYTES - 1)
    with pytest.raises(SwarmError, match=r"the backup is 5GiB.* --node"):
        await restore_files(
            SimpleNamespace(restore_directory=restore, access=RepositoryAccess("/nfs")), POINT, data, FakeClock()
        )
    assert not list(data.iterdir())


async def test_a_restore_test_leaves_more_space_than_a_restore(data):
    access = RepositoryAccess("/nfs", is_for_test=True)
    repository = SimpleNamespace(restore_directory=lambda *_: asyncio.Event().wait(), access=access)
    with pytest.raises(SwarmError, match="fell below 1GiB"):
        await restore_files(repository, POINT, data, FakeClock())


async def test_a_small_path_is_restored_on_a_nearly_full_disk(data, monkeypatch):
    checks = []

    async def grow(_delay_s):
        checks.append((data / "file").stat().st_size)
        (data / "file").write_bytes(os.urandom(200_000))

    set_free_space(monkeypatch, 1_000_000)
    (data / "file").write_text("ab")
    with pytest.raises(SwarmError, match="'file' does not fit, and the node had"):
        await raise_when_full(data, POINT, SimpleNamespace(sleep=grow), "file")
    assert checks == [2]


async def test_a_backup_cannot_make_the_volume_a_link_to_another_directory(data):
    async def restore(point, wrapper):
        (data.parent / "_restore/_data").symlink_to(data.parent)

    with pytest.raises(SwarmError, match="cannot restore into"):
        await restore_files(
            SimpleNamespace(restore_directory=restore, access=RepositoryAccess("/nfs")), POINT, data, FakeClock()
        )
    assert not data.is_symlink()


async def test_a_restore_does_not_move_the_backup_target_aside(tmp_path):
    repository = SimpleNamespace(access=SimpleNamespace(url=str(tmp_path / "backups")))
    with pytest.raises(SwarmError, match="it has the backup target"):
        await restore_directory(repository, POINT, str(tmp_path), "transfer", FakeClock())
