"""A restore replaces a directory's entries, keeps the old ones, and can be repeated after any interruption."""

import itertools
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.volume.directory_swap import FILE_HOLDER_MODE, DirectorySwap


def fill(directory: Path, **files: str) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (directory / name).write_text(text)


def read(directory) -> dict[str, str]:
    return {path.name: path.read_text() for path in Path(directory).iterdir()}


def staged(path: Path, **files: str) -> DirectorySwap:
    swap = DirectorySwap(str(path), "transfer")
    swap.prepare()
    fill(swap.incoming / "_data", **files)
    return swap


@pytest.mark.parametrize("renames", range(6))
def test_an_interrupted_swap_is_completed_without_a_loss(tmp_path, monkeypatch, renames):
    fill(tmp_path / "db", a="old", b="old")
    inode, swap = (tmp_path / "db").stat().st_ino, staged(tmp_path / "db", a="new", c="new")
    rename, count = Path.rename, itertools.count()

    def fail_once(source, target):
        if next(count) == renames:
            raise OSError("interrupted")
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", fail_once)
    if renames < 5:
        with pytest.raises(SwarmError, match="interrupted"):
            swap.swap(None)
    monkeypatch.undo()
    kept = swap.swap(None)
    assert swap.swap(None) == kept
    assert (read(tmp_path / "db"), read(kept)) == ({"a": "new", "c": "new"}, {"a": "old", "b": "old"})
    assert (tmp_path / "db").stat().st_ino == inode and not swap.incoming.exists()


def test_a_missing_directory_is_created_from_a_loaded_dump(tmp_path):
    fill(tmp_path / "staging", table="rows")
    (tmp_path / "staging").chmod(0o750)
    assert not DirectorySwap(str(tmp_path / "srv/db"), "transfer").swap(tmp_path / "staging")
    assert read(tmp_path / "srv/db") == {"table": "rows"} and (tmp_path / "srv/db").stat().st_mode & 0o777 == 0o750


def test_a_single_file_stays_a_file(tmp_path):
    fill(tmp_path, db="old")
    swap = staged(tmp_path / "db", db="new")
    (swap.incoming / "_data").chmod(FILE_HOLDER_MODE)
    assert read(swap.swap(None)) == {"db": "old"} and (tmp_path / "db").read_text() == "new"


def test_nothing_changes_without_the_restored_files(tmp_path):
    fill(tmp_path / "db", a="old")
    with pytest.raises(SwarmError) as caught:
        DirectorySwap(str(tmp_path / "db"), "transfer").swap(None)
    assert caught.value.code is Code.NOT_FOUND and read(tmp_path / "db") == {"a": "old"}


@pytest.mark.parametrize("name", ["", "state/volumes", "link"])
def test_the_nodes_own_directories_are_refused(tmp_path, name):
    (tmp_path / "link").symlink_to("/etc")
    with pytest.raises(SwarmError, match="--as"):
        DirectorySwap(str(tmp_path / name), "transfer").check(tmp_path / "state")
