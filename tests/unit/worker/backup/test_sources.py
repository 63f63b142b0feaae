"""Which directories of a node are saved."""

import os
from types import SimpleNamespace

import pytest

from swarmpy.model.storage.backup import BackupSource, Omission
from swarmpy.model.storage.backup_target import TargetAccess
from swarmpy.security.recovery_key import new_recovery_key, repository_access
from swarmpy.worker.backup import sources
from swarmpy.worker.volume.host_paths import PathKind


@pytest.fixture
def open_directory(tmp_path, monkeypatch):
    """Open a directory below `srv`, whose `backups` is the target, with a limit of 10 bytes."""
    for name in ("state", "srv/backups/swarm", "srv/media/nas"):
        (tmp_path / name).mkdir(parents=True)
    target = TargetAccess(url=str(tmp_path / "srv/backups"), recovery_key=new_recovery_key(os.urandom))

    async def examine(paths, mounts):
        return dict.fromkeys(paths, PathKind.LOCAL_DIRECTORY)

    monkeypatch.setattr(sources, "examine_directories", examine)
    store, access = SimpleNamespace(state_dir=tmp_path / "state", directory_mounts=None), repository_access(target, "v")
    return lambda name: sources.open_directory(store, BackupSource(str(tmp_path / "srv" / name), max_bytes=10), access)


async def test_the_target_is_not_saved_in_itself(open_directory):
    assert [await open_directory(name) for name in ("backups", "backups/swarm")] == [Omission.SYSTEM_PATH] * 2
    assert "backups" in (await open_directory("")).exclude


async def test_a_file_server_inside_a_directory_does_not_count_for_its_size(open_directory, tmp_path, monkeypatch):
    (tmp_path / "srv/media/nas/film").write_bytes(bytes(11))
    assert await open_directory("media") is Omission.TOO_LARGE
    monkeypatch.setattr(sources, "mounts_below", lambda *_: [str(tmp_path / "srv/media/nas")])
    assert (await open_directory("media")).data == tmp_path / "srv/media"
