import errno
import fcntl
import itertools
import json
import os
import shutil
import socket

import pytest

from swarmpy.worker.volume.sent.manifest import Archive
from tests.support.sent_volume import Killed, SentNode, archive, failing_write, read_files

V1 = {"index.html": "one", "app.cfg": "default", "old.html": "old"}
V2 = {"index.html": "two", "app.cfg": "default", "new.html": "new"}


@pytest.fixture
def node(tmp_path):
    found = SentNode(tmp_path / "volume")
    yield found
    found.power_off()


def test_uploads_settings_and_deletions_outlast_deploys_and_rollbacks(node):
    site = node.start("a", V1 | {"install.php": "x"})
    (site / "photo.jpg").write_text("photo")
    (site / "app.cfg").write_text("saved")
    (site / "install.php").unlink()
    previous = "a"
    for task, version in (("b", V1), ("c", V2), ("d", V1)):
        node.stop(previous)
        site, previous = node.start(task, version | {"install.php": "x"}), task
        assert read_files(site) == version | {"photo.jpg": "photo", "app.cfg": "saved"}
    assert node.rescued() == []


@pytest.mark.parametrize("stops_first", [True, False])
def test_the_project_wins_a_conflict_except_for_a_database(node, stops_first):
    site = node.start("a", V1 | {"app.db": "seed", "gone.db": "seed", "lookup.db": "1"})
    for name in ("index.html", "app.db", "gone.db"):
        (site / name).write_text("changed")
    if stops_first:
        node.stop("a")
    site = node.start("b", V2 | {"app.db": "new seed", "lookup.db": "2"})
    if not stops_first:
        node.stop("a")
    assert read_files(site) == V2 | {"app.db": "changed", "gone.db": "changed", "lookup.db": "2"}
    assert node.rescued() == [("site/index.html", "changed")]


def test_a_database_whose_changes_are_all_in_its_journal_is_kept(node):
    (node.start("a", {"app.db": "seed"}) / "app.db-wal").write_text("rows")
    node.stop("a")
    assert read_files(node.start("b", {"app.db": "new seed"})) == {"app.db": "seed", "app.db-wal": "rows"}


def test_running_tasks_see_new_files_and_an_old_one_that_restarts_does_not_merge_its_own_back(node):
    old, new = node.start("old", V1), node.start("new", V2)
    assert old.samefile(new) and read_files(old) == V2
    node.stop("old", is_crash=True)
    assert read_files(node.start("old again", V1, is_outdated=True)) == V2
    assert read_files(node.start("renamed", V1, name="other", is_outdated=True)) == V2
    assert read_files(node.start("rolled back", V1)) == V1


def test_an_outdated_task_fills_a_new_volume(node):
    assert read_files(node.start("old", V1, is_outdated=True)) == V1


def test_a_merge_touches_only_what_has_changed(node):
    site = node.start("a", V1)
    (site / "upload").write_text("photo")
    before = {name: (site / name).stat() for name in ("app.cfg", "upload")}
    node.start("b", V2, modified_at=2000)
    assert all((site / name).stat().st_ctime_ns == status.st_ctime_ns for name, status in before.items())
    assert (site / "index.html").stat().st_mtime == 2000 and node.written() == "site/upload"


@pytest.mark.parametrize("name", ["error.log", "tmp/notes", "cache/orders.csv"])
def test_a_replaced_file_is_set_aside_whatever_its_name(node, name):
    (node.start("a", {name: "1"}) / name).write_text("changed")
    assert read_files(node.start("b", {name: "2"})) == {name: "2"}
    assert node.rescued() == [(f"site/{name}", "changed")]


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
def test_a_start_clears_pid_files_and_sockets_except_those_that_a_running_task_holds(node, lock):
    files, held = V1 | {"tracked.pid": "1"}, {"locked.pid", "postmaster.pid", "SingletonLock", "live.sock"}
    site = node.start("sidekiq", files, service="jobs")
    (site / "tmp").mkdir()
    (site / "tmp/server.pid").write_text("1")
    (site / "tmp/postmaster.pid").write_text("1")
    (site / "SingletonLock").symlink_to("old-host-7")
    with socket.socket(socket.AF_UNIX) as live, socket.socket(socket.AF_UNIX) as dead:
        live.bind(str(site / "live.sock"))
        live.listen()
        dead.bind(str(site / "dead.sock"))
        with (site / "locked.pid").open("w") as locked:
            lock(locked, fcntl.LOCK_EX)
            node.start("rails", files)
    assert {path.name for path in site.rglob("*")} - files.keys() == {"tmp", *held}
    node.power_off()
    site = node.start("rails again", files)
    assert {path.name for path in site.rglob("*")} - V1.keys() == {"tmp", "tracked.pid"}


def test_a_reader_of_a_subdirectory_sees_writes_at_once_and_keeps_its_own_files(node):
    reader = {"name": "public", "location": "site/public", "service": "nginx", "writable": False}
    public = node.start("nginx", {"style.css": "1", "built.js": "untracked"}, **reader)
    site = node.start("php", {"public/style.css": "1", "code.php": "1"})
    (site / "public/photo").write_text("photo")
    node.stop("php")
    site = node.start("php2", {"public/style.css": "1", "code.php": "2"})
    (site / "public/second").write_text("second")
    assert read_files(public) == {"style.css": "1", "built.js": "untracked", "photo": "photo", "second": "second"}


def test_a_mounted_subdirectory_that_a_task_has_deleted_is_created_again(node):
    reader = {"name": "public", "location": "site/public", "service": "nginx", "writable": False}
    site = node.start("php", {"public/style.css": "1"})
    node.start("nginx", {"style.css": "1"}, **reader)
    node.stop("nginx")
    shutil.rmtree(site / "public")
    assert read_files(node.start("nginx", {"style.css": "1"}, **reader)) == {"style.css": "1"}


def test_each_version_has_its_own_single_file_until_a_task_changes_it(node):
    old, canary = node.start("old", {"": "1"}), node.start("canary", {"": "2"})
    restarted = node.start("restarted", {"": "1"}, is_outdated=True)
    assert [file.read_text() for file in (old, canary, restarted)] == ["1", "2", "1"]
    assert restarted.samefile(old) and node.written() == ""
    for task in ("old", "restarted"):
        node.stop(task)
    assert node.start("new", {"": "2"}).samefile(canary) and node.rescued() == []


def test_a_single_file_keeps_its_changes_until_the_project_changes_it_too(node):
    node.start("a", {"": "default"}).write_text("saved")
    assert node.written() == "site" and node.start("b", {"": "default"}).read_text() == "saved"
    assert node.start("c", {"": "edited"}).read_text() == "edited"
    node.mount("a").write_text("saved again")
    for task in "ab":
        node.stop(task)
    assert node.rescued() == [("site", "saved again")]


def test_a_single_file_keeps_a_change_that_follows_an_aborted_canary(node):
    old = node.start("old", {"": "1"})
    node.start("canary", {"": "2"})
    node.stop("canary")
    old.write_text("saved")
    assert node.written() == "site"
    node.stop("old")
    assert node.start("next", {"": "1"}).read_text() == "saved" and node.rescued() == []


def test_tracked_files_are_merged_into_the_volume_of_a_data_directory(tmp_path):
    node = SentNode(tmp_path, is_flat=True)
    (data := tmp_path / "_data").chmod(0o700)
    (data / "installed").write_text("plugin")
    node.start("a", V1)
    node.start("b", V2)
    found = {path: text for path, text in read_files(data).items() if not path.startswith(".swarmpy/")}
    assert found == V2 | {"installed": "plugin"} and data.stat().st_mode & 0o777 == 0o700
    node.power_off()


def test_a_new_mount_inside_the_directory_gets_the_files_that_it_would_hide_once(node, tmp_path):
    site = node.start("a", {"media/.gitkeep": "x", "code": "1"})
    (site / "media/2027").mkdir()
    (site / "media/2027/photo").write_text("photo")
    (media := tmp_path / "media").mkdir()
    node.start("hook", {"code": "1"}, {"site/media": media}, name="covered")
    (site / "media/late").write_text("late")
    node.start("b", {"code": "1"}, {"site/media": media}, name="covered")
    assert read_files(media) == {"2027/photo": "photo", "late": "late"}
    (media / "late").unlink()
    node.start("c", {"code": "1"}, {"site/media": media}, name="covered twice")
    assert read_files(media) == {"2027/photo": "photo"}


def test_a_moved_volume_still_tells_changes_from_the_project(node, tmp_path):
    (node.start("a", V1) / "app.cfg").write_text("saved")
    shutil.copytree(node.directory / "_data", tmp_path / "other/_data", copy_function=shutil.copy)
    other = SentNode(tmp_path / "other")
    assert read_files(other.start("b", V2)) == V2 | {"app.cfg": "saved"} and other.rescued() == []
    other.power_off()


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "the disk is full"), Killed()], ids=["full-disk", "kill"])
def test_an_interrupted_merge_is_finished_or_has_changed_nothing(tmp_path, error):
    old, new = V1 | {"dir/a": "1", "file": "1"}, V2 | {"dir": "2", "file/a": "2"}
    outcomes = set()
    for number in itertools.count():
        node = SentNode(tmp_path / str(number))
        (node.start("a", old) / "index.html").write_text("changed")
        with failing_write(number, error):
            node.start("b", new)
        assert (node.mount("a") / "index.html").read_text() in ("changed", "two")
        found, is_complete = read_files(node.start("restarted", old, is_outdated=True)), "b" in node.live
        node.power_off()
        outcomes.add(is_merged := found == new)
        assert is_merged or found == old | {"index.html": "changed"}
        assert node.rescued() == [("site/index.html", "changed")] * is_merged
        if is_complete:
            break
    assert outcomes == {False, True}


def test_a_link_that_a_task_puts_in_place_of_a_directory_is_not_followed(node, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    site = node.start("a", {"conf/a": "1"})
    shutil.rmtree(site / "conf")
    (site / "conf").symlink_to(outside)
    node.stop("a")
    assert read_files(node.start("b", {"conf/a": "2"})) == {"conf/a": "2"}
    assert list(outside.iterdir()) == []


def test_names_that_are_not_utf8_and_damaged_records_do_not_stop_a_start(node):
    odd = os.fsdecode(b"\xff.html")
    node.start("a", {odd: "1"})
    node.power_off()
    assert read_files(node.start("b", {odd: "2"})) == {odd: "2"}
    node.power_off()
    (node.directory / "_data/.swarmpy/1/manifest").write_text("{")
    assert read_files(node.start("c", {odd: "2"})) == {odd: "2"}


def test_imported_files_are_moved_to_where_tasks_see_them(tmp_path):
    (tmp_path / "_data").mkdir()
    (tmp_path / "_data/photo").write_text("photo")
    node = SentNode(tmp_path)
    assert read_files(node.start("a", V1)) == V1 | {"photo": "photo"}
    node.power_off()


@pytest.mark.parametrize("location", ["site", "site/public"])
def test_a_private_copy_from_an_old_release_starts_the_volume(node, tmp_path, location):
    (copy := tmp_path / "0").mkdir()
    for name, text in (V1 | {"upload": "photo", "app.cfg": "saved"}).items():
        (copy / name).write_text(text)
    with node.open() as volume:
        volume.seed(archive(V1, location=location), copy)
    assert read_files(node.start("b", V2, location=location)) == V2 | {"upload": "photo", "app.cfg": "saved"}


def test_of_two_trees_of_the_last_release_the_older_is_set_aside_whole_once_it_is_unused(node):
    node.start("new", V2)
    state = node.directory / "_data/.swarmpy"
    (state / "1").rename(state / "2")
    (older := state / "1/files/site").mkdir(parents=True)
    (older / "upload").write_text("photo")
    (state / "1/users").write_text(json.dumps([{"task_id": "old", "service": "web"}]))
    node.live["old"] = os.open(older, os.O_PATH)
    assert read_files(node.start("next", V2)) == V2 and node.rescued() == []
    node.stop("old")
    assert node.rescued() == [("site/upload", "photo")] and not (state / "1").exists()


@pytest.mark.parametrize(("merged_in", "text", "expected"), [("", "", "one"), ("boot", "saved", "saved")])
def test_a_merge_of_the_last_release_is_repeated_only_if_it_was_interrupted(node, merged_in, text, expected):
    (node.start("a", V1) / "index.html").write_text(text)
    manifest = node.directory / "_data/.swarmpy/1/manifest"
    record = {"replaced": {"site/index.html": None}, "merged_in": merged_in}
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | record))
    assert read_files(node.start("b", V1)) == V1 | {"index.html": expected} and node.rescued() == []


def test_a_restart_does_not_read_the_archive(node):
    node.start("a", V1)
    known = archive(V1)
    unread = Archive(known.name, known.version, known.service, "site", known.modified_at, known.access, pytest.fail)
    with node.open() as volume:
        volume.attach(unread, is_shared=False)
    assert read_files(node.mount("a")) == V1


def test_only_a_volume_without_changes_may_be_removed(node):
    site = node.start("a", V1)
    (site / "mount-point").touch()
    with node.open() as volume:
        assert volume.has_only_project_files()
        (site / "old.html").unlink()
        assert not volume.has_only_project_files()
