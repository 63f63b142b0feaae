"""Walking and deleting directory trees."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from swarmpy.util import trees


def test_removal_follows_no_link(tmp_path: Path) -> None:
    outside, tree = tmp_path / "outside", tmp_path / "tree"
    (outside / "kept").mkdir(parents=True)
    (tree / "a/b").mkdir(parents=True)
    (tree / "a/link").symlink_to(outside)
    os.mkfifo(tree / "a/b/fifo")
    trees.remove_tree(tree)
    trees.remove_tree(tree)
    assert list(tmp_path.iterdir()) == [outside]
    tree.symlink_to(outside)
    with pytest.raises(NotADirectoryError):
        trees.remove_tree(tree)
    assert (outside / "kept").exists()


def test_directory_that_becomes_a_link_is_not_entered(tmp_path: Path) -> None:
    outside, tree = tmp_path / "outside", tmp_path / "tree"
    (outside / "kept").mkdir(parents=True)
    for name in "ab":
        (tree / name).mkdir(parents=True)
    visited, skipped = list[str](), list[Path]()

    for _, _, entry in trees.walk(tree, lambda path, _: skipped.append(path), contents_first=True):
        visited.append(entry.name)
        (other := tree / ("b" if entry.name == "a" else "a")).rmdir()
        other.symlink_to(outside)
    assert sorted([*visited, *(path.name for path in skipped)]) == ["a", "b"]


def test_walk_yields_directories_before_or_after_their_contents(tmp_path: Path) -> None:
    (tmp_path / "a/a/declined/below").mkdir(parents=True)

    def paths(*, contents_first: bool) -> list[str]:
        steps = trees.walk(tmp_path, enters=lambda path: path != "a/a/declined", contents_first=contents_first)
        return [directory + entry.name for _, directory, entry in steps]

    assert paths(contents_first=False) == ["a", "a/a", "a/a/declined"]
    assert paths(contents_first=True) == ["a/a/declined", "a/a", "a"]


def test_entries_that_vanish_are_skipped(tmp_path: Path) -> None:
    for name in "abc":
        (tmp_path / name / "below").mkdir(parents=True)
    found = []
    for path, _ in trees.walk_status(tmp_path, trees.raise_error):
        found.append(path)
        trees.remove_contents(tmp_path)
    assert len(found) == 1


def test_abandoned_walk_leaks_no_descriptor(tmp_path: Path) -> None:
    (tmp_path / "a/b/c").mkdir(parents=True)
    descriptors = len(list(Path("/proc/self/fd").iterdir()))
    assert any(path == "a/b/c" for path, _ in trees.walk_status(tmp_path))
    assert len(list(Path("/proc/self/fd").iterdir())) <= descriptors


def test_error_skips_one_entry_and_leaks_no_descriptor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trees, "MAX_DEPTH", 3)
    (tmp_path / "a/b/c").mkdir(parents=True)
    (tmp_path / "a/file").touch()
    descriptors, errors = set(Path("/proc/self/fd").iterdir()), {}
    trees.remove_contents(tmp_path, lambda path, error: errors.update({str(path.relative_to(tmp_path)): error.errno}))
    assert errors == {"a/b/c": errno.ENAMETOOLONG, "a/b": errno.ENOTEMPTY, "a": errno.ENOTEMPTY}
    assert not (tmp_path / "a/file").exists()
    with pytest.raises(OSError, match="nested directories"):
        trees.remove_contents(tmp_path)
    assert set(Path("/proc/self/fd").iterdir()) <= descriptors


@pytest.mark.parametrize("count", [0, 999, 1000, 2001])
def test_each_name_is_yielded_once(tmp_path: Path, count: int) -> None:
    names = [f"{number:04}" for number in range(count)]
    for name in names:
        (tmp_path / name).touch()
    found = list(trees.iter_names(tmp_path))
    assert (found if count <= 1000 else sorted(found)) == names


def test_disk_usage_counts_files_but_not_what_links_point_to(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (file := tmp_path / "a/file").write_bytes(os.urandom(100_000))
    (link := tmp_path / "link").symlink_to("a")
    assert trees.disk_usage_bytes(tmp_path) == 512 * (file.stat().st_blocks + link.lstat().st_blocks)
    assert trees.disk_usage_bytes(tmp_path / "missing") == 0
