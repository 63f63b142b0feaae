"""The removal of users' files enters no bind mount."""

import contextlib
import subprocess

import pytest

from swarmpy.daemon.state import open_state
from swarmpy.worker.volume.user_files import OWNER_REMOVED, remove_user_files
from tests.support.projects import write_files

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]


@contextlib.contextmanager
def bind_mounted(source, target):
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "--bind", source, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", target], check=True)


@pytest.mark.parametrize("mount_point", ["task", "task/a/b"])
@pytest.mark.parametrize("select", [None, lambda _: True])
def test_no_bind_mount_is_entered(tmp_path, mount_point, select):
    write_files(tmp_path, {"outside/row": "x", "task/a/file": "x"})
    with bind_mounted(tmp_path / "outside", tmp_path / mount_point):
        remove_user_files(OWNER_REMOVED, [tmp_path / "task"], select)
    assert (tmp_path / "outside/row").exists()
    assert (tmp_path / "task/a/file").exists() is (mount_point == "task")


def test_clearing_the_run_directory_enters_no_bind_mount(tmp_path):
    write_files(tmp_path, {"outside/row": "x", "s/run/a/old.pid": "1"})
    with (
        contextlib.closing(open_state(str(tmp_path / "s"))) as state,
        bind_mounted(tmp_path / "outside", tmp_path / "s/run/a/b"),
    ):
        state.clear_run_directory()
    assert (tmp_path / "outside/row").exists() and not (tmp_path / "s/run/a/old.pid").exists()
