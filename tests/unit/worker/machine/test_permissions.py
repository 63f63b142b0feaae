"""Tests of the node's permissions for privileged containers and devices."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.daemon.container_permissions import RECORD, write_record
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import DeviceMapping, Isolation
from swarmpy.worker.machine.permissions import check_permitted, read_permissions


def test_permissions_are_read_from_swarmpyds_record(tmp_path: Path) -> None:
    assert read_permissions(tmp_path) == ()
    (tmp_path / "run").mkdir()
    record = tmp_path / "run" / RECORD
    write_record('["/dev/fuse"]', str(record), privileged=True)
    assert read_permissions(tmp_path) == ("privileged", "device:/dev/fuse")
    write_record("", str(record), privileged=False)
    assert read_permissions(tmp_path) == ()
    record.write_text("[]")
    assert read_permissions(tmp_path) == ()


def test_unwritable_record_grants_no_permissions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "run").mkdir()
    record = tmp_path / "run" / RECORD
    write_record("", str(record), privileged=True)

    def full(path: str, data: bytes, *, sync: bool) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("swarmpy.daemon.container_permissions.write_atomically", full)
    for _ in range(2):
        write_record("", str(record), privileged=False)
        assert read_permissions(tmp_path) == ()


def test_error_names_the_setting_and_the_file(tmp_path: Path) -> None:
    fuse = Isolation(devices=(DeviceMapping(source="/dev/fuse"),))
    check_permitted(Isolation(seccomp="unconfined"), tmp_path)
    (tmp_path / "run").mkdir()
    write_record('["/dev"]', str(tmp_path / "run" / RECORD), privileged=False)
    check_permitted(fuse, tmp_path)
    write_record('["/dev/dri"]', str(tmp_path / "run" / RECORD), privileged=False)
    with pytest.raises(SwarmError) as caught:
        check_permitted(fuse, tmp_path)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert caught.value.message == (
        "this node does not allow containers with /dev/fuse: to allow it, set"
        f' allow-devices = ["/dev/fuse"] under [containers] in {tmp_path}/node.toml and restart swarmpyd'
    )
