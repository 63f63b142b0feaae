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

    def replace_the_other(_parent: int, entry: os.DirEntry[str]) -> None:
        visited.append(entry.name)
        (other := tree / ("b" if entry.name == "a" else "a")).rmdir()
        other.symlink_to(outside)

    trees.walk(tree, replace_the_other, lambda path, _: skipped.append(path))
    assert sorted([*visited, *(path.name for path in skipped)]) == ["a", "b"]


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
