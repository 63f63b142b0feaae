"""Moving restored files into a volume that is in use."""

from __future__ import annotations

import os
from pathlib import Path, PurePosixPath

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.storage.backup_files import RestoredFiles, relative_path
from swarmpy.worker.backup.restore_path import Placement

SQLITE = "SQLite format 3\0"


def write(root: Path, files: dict[str, str]) -> None:
    root.mkdir(exist_ok=True)
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def read(root: Path) -> dict[str, str]:
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


def planned(tmp_path, saved, present, path, *, replace=False) -> Placement:
    write(tmp_path / "saved", saved)
    write(tmp_path / "data", present)
    placement = Placement(tmp_path / "saved", tmp_path / "data", PurePosixPath(path), replace=replace)
    assert placement.plan()
    return placement


SAVED = {"up/gone": "1", "up/same": "2", "up/edited": "3", "up/sub/a": "4", "up/sub/b": "5"}
PRESENT = {"up/same": "2", "up/edited": "9", "up/newer": "6", "other": "7"}


def test_missing_files_are_restored_and_existing_ones_are_left_alone(tmp_path):
    result = planned(tmp_path, SAVED, PRESENT, "up").apply(tmp_path / "aside")
    assert result == RestoredFiles(restored=3, unchanged=1, skipped=1, first_skipped="up/edited")
    assert read(tmp_path / "data") == SAVED | PRESENT and not (tmp_path / "aside").exists()


@pytest.mark.parametrize("path", ["up", ""])
def test_a_replaced_file_is_set_aside(tmp_path, path):
    result = planned(tmp_path, SAVED, PRESENT, path, replace=True).apply(tmp_path / "aside")
    assert result == RestoredFiles(restored=3, replaced=1, unchanged=1)
    assert (read(tmp_path / "data"), read(tmp_path / "aside")) == (PRESENT | SAVED, {"up/edited": "9"})


@pytest.mark.parametrize(("saved", "present"), [({"x": "1"}, {"x/y": "2"}), ({"x/y": "1"}, {"x": "2"})])
def test_a_file_and_a_directory_replace_each_other(tmp_path, saved, present):
    planned(tmp_path, saved, present, "x", replace=True).apply(tmp_path / "aside")
    assert (read(tmp_path / "data"), read(tmp_path / "aside")) == (saved, present)


def test_an_sqlite_database_never_meets_the_journal_of_another_version(tmp_path):
    saved, present = {"db": SQLITE, "db-journal": "old"}, {"db-wal": "new", "db-shm": "new"}
    assert planned(tmp_path, saved, present, "db").apply(tmp_path / "aside").skipped == 1
    assert read(tmp_path / "data") == present
    planned(tmp_path, saved, present, "db", replace=True).apply(tmp_path / "aside")
    assert (read(tmp_path / "data"), read(tmp_path / "aside")) == (saved, present)


def test_a_file_that_is_open_for_writing_is_not_replaced(tmp_path):
    write(tmp_path / "data", {"log": "new"})
    with (tmp_path / "data/log").open("a"), pytest.raises(SwarmError, match="open for writing"):
        planned(tmp_path, {"log": "old"}, {}, "log", replace=True)
    with (tmp_path / "data/log").open():
        assert planned(tmp_path, {"log": "old"}, {}, "log", replace=True).replaced


def test_no_link_in_the_volume_is_followed(tmp_path):
    outside, link = tmp_path / "outside", tmp_path / "data/up"
    outside.mkdir()
    placement = planned(tmp_path, {"up/file": "1"}, {"up/other": "2"}, "up/file", replace=True)
    link.rename(tmp_path / "data/moved")
    link.symlink_to(outside)
    with pytest.raises(NotADirectoryError):
        placement.apply(tmp_path / "aside")
    with pytest.raises(SwarmError, match="'up' is no directory"):
        planned(tmp_path, {}, {}, "up/file", replace=True)
    planned(tmp_path, {}, {}, "up", replace=True).apply(tmp_path / "aside")
    assert not list(outside.iterdir()) and (tmp_path / "aside/up").readlink() == outside


def test_a_file_that_a_task_creates_meanwhile_is_not_overwritten(tmp_path):
    placement = planned(tmp_path, {"file": "old"}, {}, "file")
    write(tmp_path / "data", {"file": "new"})
    with pytest.raises(FileExistsError):
        placement.apply(tmp_path / "aside")
    assert read(tmp_path / "data") == {"file": "new"}


def test_a_path_below_a_saved_link_is_not_in_the_backup(tmp_path):
    write(tmp_path / "saved", {})
    (tmp_path / "saved/link").symlink_to(os.sep)
    assert not Placement(tmp_path / "saved", tmp_path, PurePosixPath("link/etc"), replace=False).plan()


def test_paths_start_at_the_volumes_root():
    assert [relative_path(text) for text in ("/", ".", "//a/./b/", "a..b")] == ["", "", "a/b", "a..b"]
    with pytest.raises(SwarmError, match="starts at the volume"):
        relative_path("a/../../b")
