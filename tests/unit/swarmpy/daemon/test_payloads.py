"""What secrets and configs held on a node is gone once it has ended with its tasks."""

from __future__ import annotations

from pathlib import Path

from swarmpy.daemon.payloads import forget


def filled(directory: Path) -> Path:
    (directory / "tasks" / "one" / "run" / "secrets").mkdir(parents=True)
    (directory / "tasks" / "one" / "run" / "secrets" / "key").write_text("hunter2")
    return directory


def test_a_directory_goes_with_all_in_it(tmp_path: Path) -> None:
    assert forget(str(filled(tmp_path / "payloads"))) == ""
    assert not list(tmp_path.iterdir())
    assert forget(str(tmp_path / "payloads")) == ""


def test_what_cannot_be_deleted_is_said(tmp_path: Path) -> None:
    file = tmp_path / "payloads"
    file.write_text("no directory")
    assert forget(str(file)) == f"secrets and configs of tasks are left in {file}: not a directory"
