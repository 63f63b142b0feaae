"""The removal of users' files: it checks its reason, and goes through neither links nor mounts."""

import contextlib
import subprocess

import pytest

from swarmpy.daemon.state import open_state
from swarmpy.errors import SwarmError
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.user_files import OWNER_REMOVED, RemovalReason, remove_user_files
from tests.support.clock import FakeClock
from tests.support.projects import write_files


@contextlib.contextmanager
def bind_mounted(source, target):
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "--bind", source, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", target], check=True)


def test_a_volume_stays_if_the_reason_has_lapsed(tmp_path):
    volumes = VolumeStore(tmp_path, FakeClock())
    write_files(volumes.data_dir(volumes.ensure("data").name), {"row": "x"})
    with pytest.raises(SwarmError, match="volume data is kept"):
        volumes.remove("data", reason=RemovalReason("its time is over", lambda: False))
    assert (volumes.data_dir(volumes.get("data").name) / "row").exists()


def test_no_link_is_followed(tmp_path):
    write_files(tmp_path, {"outside/row": "x", "task/file": "x"})
    for link in ("task/link", "link"):
        (tmp_path / link).symlink_to(tmp_path / "outside")
    remove_user_files(OWNER_REMOVED, [tmp_path / "task", tmp_path / "link"])
    assert (tmp_path / "outside/row").exists() and not (tmp_path / "task").exists()


@pytest.mark.needs("containers")
@pytest.mark.parametrize("mount_point", ["task", "task/a/b"])
@pytest.mark.parametrize("select", [None, lambda _: True])
def test_no_bind_mount_is_entered(tmp_path, mount_point, select):
    write_files(tmp_path, {"outside/row": "x", "task/a/file": "x"})
    with bind_mounted(tmp_path / "outside", tmp_path / mount_point):
        remove_user_files(OWNER_REMOVED, [tmp_path / "task"], select)
    assert (tmp_path / "outside/row").exists()
    assert (tmp_path / "task/a/file").exists() is (mount_point == "task")


@pytest.mark.needs("containers")
def test_clearing_the_run_directory_enters_no_bind_mount(tmp_path):
    write_files(tmp_path, {"outside/row": "x", "s/run/a/old.pid": "1"})
    with (
        contextlib.closing(open_state(str(tmp_path / "s"))) as state,
        bind_mounted(tmp_path / "outside", tmp_path / "s/run/a/b"),
    ):
        state.clear_run_directory()
    assert (tmp_path / "outside/row").exists() and not (tmp_path / "s/run/a/old.pid").exists()
