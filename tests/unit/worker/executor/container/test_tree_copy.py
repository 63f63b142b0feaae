"""Tree copies preserve modes, times and links, and skip special files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarmpy.util import trees
from swarmpy.worker.executor.container.tree_copy import copy_into, link_tree
from tests.support.projects import write_files


def copy(source: Path, target: Path) -> None:
    target.mkdir()
    descriptor = os.open(target, os.O_RDONLY | os.O_DIRECTORY)
    try:
        copy_into(str(source), descriptor)
    finally:
        os.close(descriptor)


def test_tree_is_copied_with_metadata_and_links(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    (source / "below").mkdir(parents=True)
    (source / "below" / "file").write_bytes(b"x" * 3_000_000)
    (source / "below" / "file").chmod(0o640)
    (source / "twin").hardlink_to(source / "below" / "file")
    (source / "link").symlink_to("/etc/passwd")
    os.mkfifo(source / "fifo")
    os.utime(source / "below", (5, 6))
    source.chmod(0o751)
    copy(source, target)
    assert sorted(path.name for path in target.iterdir()) == ["below", "link", "twin"]
    assert (target / "below" / "file").read_bytes() == b"x" * 3_000_000
    assert (target / "below" / "file").stat().st_mode & 0o777 == 0o640
    assert (target / "twin").samefile(target / "below" / "file")
    assert (target / "link").readlink() == Path("/etc/passwd")
    assert (target / "below").stat().st_mtime == 6
    assert target.stat().st_mode & 0o777 == 0o751


@pytest.mark.parametrize("operation", [copy, link_tree])
def test_tree_that_is_deeper_than_the_longest_path_is_copied_whole(tmp_path: Path, operation) -> None:
    source, target, depth = tmp_path / "source", tmp_path / "target", 100
    source.mkdir()
    (source / "file").write_text("x")
    for _ in range(depth):
        (tmp_path / "outer").mkdir()
        source.rename(tmp_path / "outer" / ("d" * 100))
        (tmp_path / "outer").rename(source)
    operation(source, target)
    assert [path for path, _ in trees.walk_status(target)][-1] == f"{'d' * 100}/" * depth + "file"


def test_tree_that_is_too_deep_is_not_silently_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trees, "MAX_DEPTH", 3)
    (tmp_path / "source/a/b/c").mkdir(parents=True)
    with pytest.raises(OSError, match="nested directories"):
        link_tree(tmp_path / "source", tmp_path / "target")


def test_file_that_vanishes_is_left_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source, symlink = tmp_path / "source", os.symlink
    source.mkdir()
    for name in "abc":
        (source / name).symlink_to("target")

    def empty_the_source(*args, **options) -> None:
        trees.remove_contents(source)
        symlink(*args, **options)

    monkeypatch.setattr(os, "symlink", empty_the_source)
    copy(source, tmp_path / "target")
    assert len(list((tmp_path / "target").iterdir())) == 1


def test_linking_replaces_nothing_and_follows_no_link(tmp_path: Path) -> None:
    source, target, outside = tmp_path / "source", tmp_path / "target", tmp_path / "outside"
    write_files(source, {"blocked/a/file": "new", "both/old": "new", "both/new": "new"})
    write_files(target, {"both/old": "old"})
    outside.mkdir()
    (target / "blocked").symlink_to(outside)
    link_tree(source, target)
    assert not any(outside.iterdir())
    assert sorted(path for path, _ in trees.walk_status(target)) == ["blocked", "both", "both/new", "both/old"]
    assert (target / "both/old").read_text() == "old"
    assert (target / "both/new").samefile(source / "both/new")


def test_missing_source_directory_copies_nothing(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("x")
    copy(tmp_path / "missing", tmp_path / "one")
    copy(tmp_path / "file", tmp_path / "two")
    assert not any((tmp_path / "one").iterdir())
    assert not any((tmp_path / "two").iterdir())
