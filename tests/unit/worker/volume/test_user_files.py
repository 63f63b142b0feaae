"""The removal of users' files: it checks its reason, and follows no link."""

import pytest

from swarmpy.errors import SwarmError
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.user_files import OWNER_REMOVED, RemovalReason, remove_user_files
from tests.support.clock import FakeClock
from tests.support.projects import write_files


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
