import os
import shutil
import socket
import sqlite3
import subprocess
import sys
import time

import pytest

from swarmpy.model.storage.written_files import StartPeriod
from swarmpy.worker.volume.sent.manifest import Archive
from swarmpy.worker.volume.sent.tree import Tree
from tests.support.sent_volume import SentNode, archive, read_files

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


@pytest.mark.parametrize(("stopped", "version"), [("old", V2), ("canary", V1)])
def test_versions_side_by_side_share_writes_but_not_the_project(node, stopped, version):
    old, canary = node.start("old", V1), node.start("canary", V2, modified_at=2000)
    (old / "app.cfg").write_text("saved")
    assert (canary / "app.cfg").read_text() == "saved"
    (old / "uploads").mkdir()
    (old / "uploads/a").write_text("a")
    (canary / "b").write_text("b")
    node.volume.synchronize()
    written = {"app.cfg": "saved", "uploads/a": "a", "b": "b"}
    assert (read_files(old), read_files(canary)) == (V1 | written, V2 | written)

    (node.mount(stopped) / "last").write_text("last")
    node.stop(stopped)
    assert not node.volume.is_forked and node.rescued() == []
    assert read_files(node.directory / "_data/files/site") == version | written | {"last": "last"}


def test_a_database_that_the_old_task_changes_late_replaces_the_new_seed(node):
    old, new = node.start("old", {"app.db": "seed"}), node.start("new", {"app.db": "new seed"})
    (old / "app.db").write_text("rows")
    node.stop("old")
    assert read_files(new) == {"app.db": "rows"}


@pytest.mark.parametrize(("name", "is_late"), [("app.db", False), ("app.db", True), ("tmp/app.db", False)])
def test_versions_side_by_side_use_one_write_ahead_log(node, name, is_late):
    def run(site, statement):  # in another process, since POSIX locks belong to a process
        script = "import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); c.executescript(sys.argv[2]); c.close()"
        subprocess.run([sys.executable, "-c", script, (site / name).resolve(), statement], check=True)

    old = node.start("old", V1)
    (old / "tmp").mkdir()
    new = node.start("new", V2) if is_late else None
    run(old, "pragma journal_mode=wal; create table t(x)")
    new = new or node.start("new", V2)
    node.volume.synchronize()
    for site in (old, new, old):
        run(site, "insert into t values (1)")
        assert (old / f"{name}-wal").samefile(new / f"{name}-wal")
    node.stop("old")
    connection = sqlite3.connect((new / name).resolve())
    assert connection.execute("select count(*) from t").fetchall() == [(3,)]
    connection.close()


@pytest.mark.parametrize("has_later_commit", [False, True])
def test_the_journal_of_a_killed_task_passes_to_the_running_version_while_it_fits(node, has_later_commit):
    old = node.start("old", V1)
    (old / "app.db").write_text("half of a transaction")
    new = node.start("new", V2)
    (old / "app.db-journal").write_text("old pages")
    os.utime(old / "app.db-journal", (5000, 5000))
    os.utime(new, (0, 5001 if has_later_commit else 4999))
    node.stop("old")
    assert (new / "app.db-journal").exists() is not has_later_commit
    assert node.rescued() == [("site/app.db-journal", "old pages")] * has_later_commit


def save(path, text, modified_at):
    """Replace a file by renaming, as careful programs do."""
    (temporary := path.with_suffix(".new")).write_text(text)
    os.utime(temporary, (modified_at, modified_at))
    temporary.replace(path)


@pytest.mark.parametrize("order", [("old", "canary"), ("canary", "old")])
def test_the_later_save_wins_if_both_versions_replace_a_file(node, order):
    sites = node.start("old", V1), node.start("canary", V2)
    for number, task in enumerate(order):
        save(node.mount(task) / "app.cfg", task, 5000 + number)
    node.volume.synchronize()
    assert [(site / "app.cfg").read_text() for site in sites] == [order[-1]] * 2


def test_a_save_during_a_pass_is_not_undone(node, monkeypatch):
    old, canary, link = node.start("old", V1), node.start("canary", V2), os.link
    save(old / "app.cfg", "first", 5000)

    def link_and_save(*args, **options):
        link(*args, **options)
        monkeypatch.undo()
        save(old / "app.cfg", "second", 5001)

    monkeypatch.setattr(os, "link", link_and_save)
    for _ in range(2):
        node.volume.synchronize()
    assert [(site / "app.cfg").read_text() for site in (old, canary)] == ["second"] * 2


def test_a_start_clears_the_locks_of_chrome_and_play_but_not_that_of_a_running_postgres(node):
    site = node.start("db", V1, service="db")
    (site / "SingletonLock").symlink_to("old-host-7")
    for name in ("RUNNING_PID", "postmaster.pid"):
        (site / name).write_text("1")
    node.start("psql", V1, service="db")
    assert {path.name for path in site.iterdir()} - V1.keys() == {"postmaster.pid"}
    for task in ("db", "psql"):
        node.stop(task)
    assert read_files(node.start("next", V1, service="db")) == V1


def test_a_reader_of_a_subdirectory_sees_writes_at_once_and_keeps_its_own_files(node):
    reader = {"name": "public", "location": "site/public", "service": "nginx", "writable": False}
    public = node.start("nginx", {"style.css": "1", "built.js": "untracked"}, **reader)
    site = node.start("php", {"public/style.css": "1", "code.php": "1"})
    (site / "public/photo").write_text("photo")
    node.stop("php")
    site = node.start("php2", {"public/style.css": "1", "code.php": "2"})
    (site / "public/second").write_text("second")
    assert read_files(public) == {"style.css": "1", "built.js": "untracked", "photo": "photo", "second": "second"}
    assert not node.volume.is_forked


def test_a_single_file_keeps_its_changes(node):
    node.start("a", {"": "default"}).write_text("saved")
    assert node.start("b", {"": "default"}).read_text() == "saved"
    assert node.start("c", {"": "edited"}).read_text() == "edited"
    assert node.mount("a").read_text() == "saved" and node.rescued() == [("site", "saved")]


def test_files_have_the_time_of_their_version_on_every_node(node, tmp_path):
    node.start("a", V1)
    node.stop("a")
    fresh = SentNode(tmp_path / "other")
    sites = [one.start("b", V2, modified_at=2000) for one in (node, fresh)]
    assert {(site / name).stat().st_mtime for site in sites for name in V2} == {2000}
    fresh.power_off()


def test_only_files_written_after_a_start_and_databases_are_data(node):
    node.starts["a"] = StartPeriod(1)
    site = node.start("a", V1)
    (site / "logs").mkdir()
    (site / "key.pem").write_text("key")
    node.volume.refresh()
    node.starts["a"] = StartPeriod(1, 2)
    for name in ("logs/today", "error.log", "app.pid"):
        (site / name).write_text("x")
    os.utime(site / "index.html")
    node.start("b", V2)
    node.stop("a")
    node.load()
    node.volume.refresh()
    assert node.volume.written.data == ()

    (node.mount("b") / "photo.jpg").write_text("x")
    node.volume.refresh()
    node.starts["b"] = StartPeriod(time.time_ns())
    (node.mount("b") / "app.db").write_text("x")
    node.volume.refresh()
    assert node.volume.written.data == ("/site/app.db", "/site/photo.jpg")


def test_while_a_version_starts_only_the_old_task_writes_data(node):
    node.starts["a"] = StartPeriod(1)
    old = node.start("a", V1)
    (old / "key.pem").write_text("key")
    node.volume.refresh()
    node.starts |= {"a": StartPeriod(1, 2), "b": StartPeriod(3)}
    (node.start("b", V2) / "key.pem").write_text("new key")
    os.utime(old / "key.pem", (5, 5))
    (old / "photo.jpg").write_text("photo")
    node.volume.synchronize()
    node.volume.refresh()
    assert node.volume.written.data == ("/site/photo.jpg",)


def test_a_start_clears_pid_files_and_dead_sockets(node):
    site = node.start("a", V1 | {"tracked.pid": "1"}, service="php")
    (site / "tmp").mkdir()
    (site / "tmp/server.pid").write_text("1")
    with socket.socket(socket.AF_UNIX) as listening, socket.socket(socket.AF_UNIX) as dead:
        listening.bind(str(site / "live.sock"))
        listening.listen()
        dead.bind(str(site / "dead.sock"))
        node.start("b", V1 | {"tracked.pid": "1"})
    assert {path.name for path in site.rglob("*")} - V1.keys() == {"tmp", "live.sock", "tracked.pid"}


def test_a_moved_volume_still_tells_changes_from_the_project(node, tmp_path):
    (node.start("a", V1) / "app.cfg").write_text("saved")
    shutil.copytree(node.directory / "_data", tmp_path / "other/_data", copy_function=shutil.copy)
    other = SentNode(tmp_path / "other")
    assert read_files(other.start("b", V2)) == V2 | {"app.cfg": "saved"} and other.rescued() == []
    other.power_off()


def test_files_that_a_power_cut_has_emptied_are_written_again(node):
    (node.start("a", V1) / "index.html").write_text("")
    node.power_off()
    node.load("second")
    assert read_files(node.start("b", V1)) == V1


def test_an_interrupted_merge_does_not_pass_for_a_change(node, monkeypatch):
    node.start("a", V1)
    node.stop("a")
    node.volume.mark_flushed(node.volume.unflushed())
    with monkeypatch.context() as patch, pytest.raises(OSError, match="full"):
        create = Tree.create

        def fail(tree, path, *args):
            if path == "site/new.html":
                raise OSError("the disk is full")
            create(tree, path, *args)

        patch.setattr(Tree, "create", fail)
        node.start("b", V2)
    node.load()
    assert read_files(node.start("c", V1)) == V1 and node.rescued() == []


def test_a_late_flush_does_not_describe_a_restored_copy(node, tmp_path):
    data, backup = tmp_path / "volume/_data", tmp_path / "backup"
    node.start("a", V1)
    node.stop("a")
    shutil.copytree(data, backup)
    node.start("b", V2)
    node.stop("b")
    data.rename(tmp_path / "replaced")
    backup.rename(data)
    with pytest.raises(OSError, match="replaced"):
        node.volume.mark_flushed(node.volume.unflushed())
    node.load()
    assert read_files(node.start("c", V2)) == V2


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
    node.load()
    assert read_files(node.start("b", {odd: "2"})) == {odd: "2"}
    node.power_off()
    (node.directory / "_data/.swarmpy/1/manifest").write_text("{")
    node.load()
    assert read_files(node.start("c", {odd: "2"})) == {odd: "2"}


def test_imported_files_are_moved_to_where_tasks_see_them(tmp_path):
    (tmp_path / "_data").mkdir()
    (tmp_path / "_data/photo").write_text("photo")
    node = SentNode(tmp_path)
    assert read_files(node.start("a", V1)) == V1 | {"photo": "photo"}
    node.power_off()


def test_the_private_copies_of_tasks_from_before_the_upgrade_are_merged(node, tmp_path):
    for task, written in (("a", {"first": "1"}), ("b", {"second": "2", "app.cfg": "saved"})):
        (copy := tmp_path / task).mkdir()
        for name, text in (V1 | written).items():
            (copy / name).write_text(text)
        node.live[task] = os.open(copy, os.O_PATH)
        node.volume.adopt(task, archive(V1), lambda tree, path, copy=copy: tree.move_in(copy, path))
    node.stop("b")
    site = node.start("c", V2)
    node.stop("a")
    assert read_files(site) == V2 | {"first": "1", "second": "2", "app.cfg": "saved"}


def test_a_restart_does_not_read_the_archive(node):
    node.start("a", V1)
    known = archive(V1)
    unread = Archive(known.name, known.version, known.service, "site", known.modified_at, known.access, pytest.fail)
    assert node.volume.attach("b", unread, {"b"}) == "files/site"


def test_only_a_volume_without_changes_may_be_removed(node):
    site = node.start("a", V1)
    (site / "mount-point").touch()
    assert node.volume.has_only_project_files()
    (site / "old.html").unlink()
    assert not node.volume.has_only_project_files()
