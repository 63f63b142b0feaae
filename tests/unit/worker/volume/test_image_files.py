"""A volume gets a new image's files only where that loses nothing that its replica has written."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.worker.volume import image_files
from swarmpy.worker.volume.image_files import VolumeFiles, compare, list_directory, refill

OLD = {"app.py": "1", "lib/old.py": "1", "settings": "default"}
NEW = {"app.py": "2", "static/new.css": "2", "settings": "default"}


def write(root, tree):
    root.mkdir(exist_ok=True)
    for name, text in tree.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def read(root):
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


class Volume:
    def __init__(self, root, tree):
        self.files, self.image = VolumeFiles(root / "_data", root / "origin", root / "listing", ""), root / "image"
        self.data = self.files.data
        write(self.data, tree)
        assert not self.offer(tree).files

    def offer(self, tree, *, merges=False, modes=()):
        shutil.rmtree(self.image, ignore_errors=True)
        write(self.image, tree)
        for name, mode in modes:
            (self.image / name).chmod(mode)
        list_directory(str(self.image), os.open(self.files.listing, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))
        return compare(self.files, merges=merges)

    def update(self, tree, *, merges=False):
        if (found := self.offer(tree, merges=merges)).can_refill:
            refill(self.files, self.image)
        return found


@pytest.fixture(autouse=True)
def skip_syncs(monkeypatch):
    monkeypatch.setattr(image_files, "sync_file_system", lambda _: None)


@pytest.mark.parametrize(
    ("written", "merges", "is_refilled"),
    [
        ({}, False, True),
        ({"config/mounted.yml": ""}, False, True),
        ({"rows.db": "mine"}, False, False),
        ({"settings": "mine"}, False, False),
        ({"rows.db": "mine", "settings": "mine", "lib/upload": "mine"}, True, True),
        ({"app.py": "mine"}, True, False),
        ({"lib/old.py": "mine"}, True, False),
        ({"static/new.css": "mine"}, True, False),
        ({"static/new.css/file": "mine"}, True, False),
        ({"static": "mine"}, True, False),
    ],
)
def test_refill_is_all_or_nothing(tmp_path, written, merges, is_refilled):
    volume = Volume(tmp_path, OLD)
    write(volume.data, written)
    found = volume.update(NEW, merges=merges)
    assert (bool(found.files), found.can_refill) == (True, is_refilled)
    assert read(volume.data) == (NEW if is_refilled else OLD) | written
    assert bool(volume.offer(NEW).files) is not is_refilled


def test_changes_of_the_replica_hide_nothing_while_the_image_has_the_same_files(tmp_path):
    volume = Volume(tmp_path, OLD)
    write(volume.data, {"app.py": "mine"})
    assert not volume.offer(OLD).files


@pytest.mark.parametrize(("seed", "written"), [("a.db", "a.db-wal"), ("db/CURRENT", "db/000004.log")])
def test_database_is_not_replaced_under_its_journal(tmp_path, seed, written):
    volume = Volume(tmp_path, {seed: "1"})
    write(volume.data, {written: "mine"})
    assert not volume.update({seed: "2"}, merges=True).can_refill


def test_bytecode_is_no_data_and_does_not_outlive_its_source(tmp_path):
    volume = Volume(tmp_path, OLD)
    write(volume.data, {"__pycache__/app.pyc": "1"})
    volume.update(NEW)
    assert read(volume.data) == NEW


def test_new_modes_apply_unless_the_replica_has_set_its_own(tmp_path):
    volume = Volume(tmp_path, OLD)
    (volume.data / "settings").chmod(0o600)
    assert volume.offer(OLD, modes=[(".", 0o777), ("lib", 0o777), ("settings", 0o666)]).can_refill
    refill(volume.files, volume.image)
    assert [(volume.data / name).stat().st_mode & 0o777 for name in (".", "lib", "settings")] == [0o777, 0o777, 0o600]


def test_link_of_the_replica_is_not_followed(tmp_path):
    volume = Volume(tmp_path, OLD)
    write(tmp_path / "outside", {"other": "x"})
    (volume.data / "static").symlink_to(tmp_path / "outside")
    assert not volume.update(NEW, merges=True).can_refill
    assert read(tmp_path / "outside") == {"other": "x"}


@pytest.mark.parametrize("then", [OLD, NEW])
def test_interrupted_refill_is_completed_or_undone(tmp_path, then):
    volume = Volume(tmp_path, OLD)
    volume.offer(NEW)
    (volume.image / "static/new.css").unlink()
    with pytest.raises(FileNotFoundError):
        refill(volume.files, volume.image)
    assert volume.update(then).can_refill
    assert read(volume.data) == then


def test_volume_of_unknown_origin_is_reported_but_not_refilled(tmp_path):
    volume = Volume(tmp_path, OLD)
    volume.files.origin.unlink()
    os.utime(volume.data / "app.py", (0, 0))
    assert volume.update(NEW, merges=True) == (1, "app.py", False)


def is_tree(tree):
    return not any(other.startswith(f"{name}/") for name in tree for other in tree)


TREES = st.dictionaries(st.sampled_from(["a", "a/b", "a/b/c", "d", "d/é %"]), st.sampled_from("12")).filter(is_tree)


@given(st.lists(TREES, min_size=2, max_size=4))
def test_unmodified_volume_follows_any_series_of_images(trees):
    with tempfile.TemporaryDirectory() as root:
        volume = Volume(Path(root), trees[0])
        for tree in trees[1:]:
            volume.update(tree)
            assert read(volume.data) == tree
