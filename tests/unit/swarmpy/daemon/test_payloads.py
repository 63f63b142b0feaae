"""What secrets and configs held on a node is gone once it has ended with its tasks."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.daemon.payloads import forget
from swarmpy.worker.volume.mounting import mount


def filled(directory: Path) -> Path:
    (directory / "tasks" / "one" / "run" / "secrets").mkdir(parents=True)
    (directory / "tasks" / "one" / "run" / "secrets" / "key").write_text("hunter2")
    return directory


def test_a_directory_goes_with_all_in_it(tmp_path: Path) -> None:
    assert forget(str(filled(tmp_path / "payloads"))) == ""
    assert not list(tmp_path.iterdir())
    assert forget(str(tmp_path / "payloads")) == ""


@pytest.mark.needs("root")
def test_its_memory_is_unmounted(tmp_path: Path) -> None:
    place = tmp_path / "payloads"
    place.mkdir()
    mount("tmpfs", str(place), "tmpfs", 0, "")
    assert forget(str(filled(place))) == ""
    assert not list(tmp_path.iterdir())


def test_what_cannot_be_deleted_is_said(tmp_path: Path) -> None:
    file = tmp_path / "payloads"
    file.write_text("no directory")
    assert forget(str(file)) == f"secrets and configs of tasks are left in {file}: not a directory"
