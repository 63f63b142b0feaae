"""The mirror, together with the warm-up, has the volume's state at the pause, whatever has happened in between."""

import contextlib
import os
import shutil
import stat
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarmpy.worker.backup import mirror
from swarmpy.worker.backup.mirror import Mirror, release_copies
from swarmpy.worker.volume.file_copies import check_space, find_changed

DATA, MIRRORED = Path("_data"), Path("_mirror/_data")
paths = st.lists(st.sampled_from("ab"), min_size=1, max_size=3).map(lambda parts: DATA.joinpath(*parts))
KINDS = ("write", "write", "mkdir", "remove", "rename", "link", "symlink", "chmod")
changes = st.lists(st.tuples(st.sampled_from(KINDS), paths, paths), max_size=5)


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(mirror, "check_space", lambda *_: None)
    DATA.mkdir()


def checkpoint() -> float:
    """Return a time between the ctimes of all earlier changes and those of all later ones."""
    marker = Path("marker")
    marker.touch()
    before = marker.stat().st_ctime
    while marker.stat().st_ctime < before + 1e-4:
        marker.touch()
    return before + 5e-5


def apply(steps) -> None:
    """Change the volume. Every file gets the same size and mtime, so that only its ctime shows a write."""
    for kind, path, other in steps:
        with contextlib.suppress(OSError):
            if kind in ("write", "mkdir"):
                (path if kind == "mkdir" else path.parent).mkdir(parents=True, exist_ok=True)
            if kind == "write":
                path.write_bytes(os.urandom(8))
                os.utime(path, (1, 1))
            elif kind == "remove":
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            elif kind == "rename":
                path.rename(other)
            elif kind == "link":
                os.link(path, other, follow_symlinks=False)
            elif kind == "symlink":
                path.symlink_to(f"/nowhere/{other}")
            elif kind == "chmod":
                path.chmod(path.stat().st_mode ^ 0o004)


def read(top: Path, parent=None) -> dict:
    """Return a tree as restic would save it, with the content from `parent` where the size and mtime are the same."""
    entries, inodes = {}, {}
    for path in (top, *sorted(top.rglob("*"))):
        name, info = str(path.relative_to(top)), path.lstat()
        content, identity = path.readlink() if path.is_symlink() else None, None
        if stat.S_ISREG(info.st_mode):
            earlier, identity = (parent or {}).get(name), inodes.setdefault(info.st_ino, name)
            is_same = earlier and stat.S_ISREG(earlier[0]) and earlier[1] == info.st_mtime_ns
            content = earlier[2] if is_same else path.read_bytes()
        entries[name] = info.st_mode, info.st_mtime_ns, content, identity
    return entries


def contents(tree: dict) -> dict:
    return {name: (mode, content) for name, (mode, _, content, _) in tree.items()}


@pytest.mark.slow
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(changes, changes, changes, changes), min_size=1, max_size=2))
def test_the_mirror_has_the_state_at_the_pause(backups):
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        DATA.mkdir()
        for before, before_warm_up, after_warm_up, before_pause in backups:
            apply(before)
            tree, since = Mirror(), checkpoint()
            tree.build()
            apply(before_warm_up)
            warm_up, warmed_at = read(DATA), checkpoint()
            apply(after_warm_up)
            since, earlier = checkpoint(), since
            tree.update(earlier)
            apply(before_pause)
            tree.finish(since, warmed_at)
            expected = read(DATA)
            tree.disguise(warmed_at)
            assert contents(read(MIRRORED, warm_up)) == contents(expected)
            tree.reveal()
            assert {name: entry[:2] for name, entry in read(MIRRORED).items()} == {
                name: entry[:2] for name, entry in expected.items()
            }
            release_copies(".")


@pytest.mark.slow
@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(changes, changes, changes, changes), min_size=1, max_size=2))
def test_a_whole_copy_has_the_state_at_the_pause_without_a_warm_up(backups):
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        DATA.mkdir()
        for before, before_copy, after_copy, before_pause in backups:
            apply(before)
            tree, since = Mirror(), checkpoint()
            tree.build()
            apply(before_copy)
            tree.copy_all()
            apply(after_copy)
            since, earlier = checkpoint(), since
            tree.update(earlier)
            apply(before_pause)
            tree.finish(since, 0.0)
            assert read(MIRRORED) == read(DATA)
            release_copies(".")


def test_the_size_of_a_mirror_counts_holes_but_not_excluded_files():
    (DATA / "skipped.log").write_bytes(bytes(5000))
    for name in ("first", "second"):
        (DATA / name).touch()
        os.truncate(DATA / name, 500)
    tree = Mirror(["*.log"])
    tree.build()
    assert [tree.is_within(*limits) for limits in ((2, 1000), (1, 1000), (2, 999))] == [True, False, False]


def test_only_changed_files_are_copied_and_unchanged_stubs_stay():
    for name in ("cold", "hot", "skipped.log"):
        (DATA / name).write_text(name)
    os.link(DATA / "cold", DATA / "link")
    inodes = set()
    for _ in range(2):
        tree, since = Mirror(["**/*.log"]), checkpoint()
        tree.build()
        (DATA / "hot").write_text("new")
        (DATA / "skipped.log").write_text("new")
        tree.finish(since, since)
        assert tree.disguise(since) == 2
        saved = {path.name: path.read_bytes() for path in MIRRORED.iterdir()}
        assert saved == {"cold": bytes(4), "link": bytes(4), "hot": b"new"}
        inodes |= {(info.st_ino, info.st_ctime_ns) for info in (os.lstat(MIRRORED / name) for name in ("cold", "link"))}
        release_copies(".")
        assert not (MIRRORED / "hot").read_bytes()
    assert len(inodes) == 1


def test_a_scan_finds_changes_at_every_depth_of_a_wide_tree():
    for number in range(100):
        (DATA / f"{number}/inner").mkdir(parents=True)
    since = checkpoint()
    for name in ("top", "7/inner/new\nline", "8/inner/skipped"):
        (DATA / name).touch()
    found = find_changed("_data", since, ["_data/8/inner"])
    assert sorted(found) == ["_data", "_data/7/inner", "_data/7/inner/new\nline", "_data/top"]


def test_a_copy_that_would_fill_the_disk_is_refused():
    with pytest.raises(OSError, match="too little free space"):
        check_space(".", shutil.disk_usage(".").free)
