"""Which files of a mount are read for an upload, and which mounts are refused."""

import os
import socket
import stat
from pathlib import Path

import pytest

from swarmpy.deploy.packing import project_files
from swarmpy.deploy.packing.project_files import MountSource, MutableDataError, Project
from swarmpy.errors import SwarmError
from swarmpy.util.archive.file_tree import MAX_BYTES
from tests.support.builders import commit_all
from tests.support.projects import write_files

SQLITE = b"SQLite format 3\0"


@pytest.fixture
def root(tmp_path):
    return write_files(tmp_path / "shop", {"compose.yaml": ""})


def read(root, source, *, read_only=False, hidden=(), environ=None):
    project = Project(root, root, root.parent, environ or os.environ)
    return project.read(MountSource(Path(os.path.normpath(root / source)), read_only, frozenset(hidden)))


def contents(files):
    return {os.fsdecode(one.path): one.data for one in files.entries if not stat.S_ISDIR(one.mode)}


def test_a_writable_directory_has_the_tracked_files_as_they_are_on_disk(root):
    write_files(root, {"app/edited": "1", "app/deleted": "", "app/a b/é\n": "x", ".gitignore": ".env\n*.pyc"})
    commit_all(root)
    write_files(root, {"app/edited": "2", "app/new": "", "app/.env": "", "app/a.pyc": "", "app/covered/a": ""})
    (root / "app/deleted").unlink()
    files = read(root, "app", hidden=["covered"], environ={**os.environ, "GIT_DIR": "."})  # as in a Git hook
    assert contents(files) == {"edited": b"2", "a b/é\n": b"x"}
    assert files.untracked == [".env", "new"]


def test_a_read_only_directory_is_whole_unless_it_is_the_project(root):
    write_files(root, {"dist/built": "", "dist/empty/": "", "dist/covered/a": "", ".gitignore": "dist"})
    assert "dist/built" in contents(read(root, ".", read_only=True))
    commit_all(root)
    entries = read(root, "dist", read_only=True, hidden=["covered"]).entries
    assert [one.path for one in entries] == [b"", b"built", b"empty"]
    assert contents(read(root, ".", read_only=True)).keys() == {"compose.yaml", ".gitignore"}


def test_submodules_are_included_and_an_empty_one_is_named(root):
    for name in ("theme", "plugin"):
        commit_all(write_files(root / name, {"tracked": name}))
    commit_all(root)
    (root / "plugin").rename(root.parent / "plugin")
    write_files(root, {"plugin/": "", "theme/untracked": ""})
    files = read(root, ".")
    assert contents(files).keys() == {"compose.yaml", "theme/tracked"}
    assert files.remarks == ["has the empty submodule plugin: run `git submodule update --init`"]


@pytest.mark.parametrize(
    ("mode", "sent"), [(0o664, 0o644), (0o640, 0o644), (0o4775, 0o755), (0o400, 0o600), (0o700, 0o700)]
)
def test_a_mode_says_only_whether_a_file_is_executable_or_private(root, mode, sent):
    (root / "compose.yaml").chmod(mode)
    assert [stat.S_IMODE(one.mode) for one in read(root, "compose.yaml").entries] == [sent]


def test_links_within_the_project_stay_links(root):
    write_files(root, {"site/page": "text", "common/logo": ""})
    links = {"relative": "page", "absolute": root / "site/page", "sibling": "../common/logo", "loop": "loop"}
    for name, target in links.items():
        (root / "site" / name).symlink_to(target)
    (root / "current").symlink_to("site")
    files = read(root, "current", read_only=True)
    assert contents(files) == {"page": b"text", "relative": b"page", "absolute": b"page"} | {
        "sibling": b"../common/logo",
        "loop": b"loop",
    }
    assert files.remarks == ["has the link sibling, which points outside the mount: mount its target too"]


@pytest.mark.parametrize("source", ["site", "site/out", "site/out/key"])
def test_a_link_out_of_the_project_is_refused(root, source):
    write_files(root.parent, {"private/key": "", "shop/site/": ""})
    (root / "site/out").symlink_to("../../private")
    with pytest.raises(
        SwarmError, match=r"\./site/out\S* resolves through a symbolic link to .*private.*, outside the project"
    ):
        read(root, source, read_only=True)
    assert contents(read(root, "../private", read_only=True)) == {"key": b""}


def test_a_tracked_directory_that_became_a_link_is_not_followed(root):
    commit_all(write_files(root, {"conf/key": ""}))
    (root / "conf").rename(root.parent / "conf")
    (root / "conf").symlink_to("../conf")
    with pytest.raises(SwarmError, match="outside the project"):
        read(root, ".")


def test_sockets_pipes_and_devices_are_refused(root, monkeypatch):
    monkeypatch.chdir(write_files(root, {"run/": ""}))  # the path of a socket must be short
    os.mkfifo("pipe")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("run/app.sock")
    for source, message in (("run", "./run/app.sock is a socket"), ("pipe", "named pipe"), ("/dev/null", "device")):
        with pytest.raises(SwarmError, match=message):
            read(root, source, read_only=True)


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ({}, "does not exist"),
        ({"data/": ""}, "is an empty directory"),
        ({"data/.gitkeep": "", "data/sub/README.md": "text"}, "Git tracks only .gitkeep"),
        ({"data/.gitignore": "*\n!.gitignore", "data/upload": ""}, "Git tracks only .gitignore"),
        ({".gitignore": "data", "data/upload": ""}, "Git tracks no files"),
        ({"data/.keep": "", "data/store": SQLITE}, "that the service changes, such as store"),
        ({"data/acme.json": ""}, "such as acme.json"),
        ({"data/PG_VERSION": "16", "data/postgresql.conf": ""}, "such as PG_VERSION"),
        ({"data": SQLITE}, "looks like a file that the service changes"),
    ],
)
def test_a_writable_mount_that_may_be_meant_for_data_is_refused(root, files, cause):
    commit_all(write_files(root, files))
    with pytest.raises(MutableDataError, match=cause):
        read(root, "data")
    if files:
        assert read(root, "data", read_only=True).remarks in ((), [])


def test_a_database_among_source_files_is_sent(root):
    commit_all(write_files(root, {"db.sqlite3": SQLITE, "a-zone.db": "@ IN SOA"}))
    files = read(root, ".")
    assert b"db.sqlite3" in [entry.path for entry in files.entries] and not files.remarks


def test_a_writable_directory_needs_git(root):
    with pytest.raises(MutableDataError, match="outside any Git repository"):
        read(root, ".")
    write_files(root, {".git": "damaged"})
    with pytest.raises(SwarmError, match="cannot list the files that Git tracks"):
        read(root, ".")
    with pytest.raises(SwarmError, match="Git is not installed"):
        read(root, ".", environ={"PATH": str(root)})


def test_limits_name_the_largest_part(root, monkeypatch):
    write_files(root, {"site/media/film": "", **{f"site/pages/{number}": "" for number in range(9)}})
    os.truncate(root / "site/media/film", MAX_BYTES * 2)
    with pytest.raises(SwarmError, match=r"100MiB, and the limit is 50MiB \(the largest part is media\)"):
        read(root, "site", read_only=True)
    with pytest.raises(SwarmError, match="100MiB, and the limit is 50MiB: copy it into the image"):
        read(root, "site/media/film")
    monkeypatch.setattr(project_files, "MAX_ENTRIES", 8)
    with pytest.raises(SwarmError, match=r"more than 8 files \(the largest part is pages\)"):
        read(root, "site", read_only=True)
    with pytest.raises(SwarmError, match="more than 8 files: mount only"):
        read(root, "site/pages", read_only=True)


def test_the_home_directory_is_never_the_project(tmp_path):
    assert not Project(tmp_path, Path("/"), tmp_path, {}).contains(tmp_path / ".ssh")
    assert Project(tmp_path / "shop", tmp_path, tmp_path, {}).contains(tmp_path / "shop/conf")
