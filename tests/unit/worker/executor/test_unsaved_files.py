"""The data that a task writes outside its volumes: what counts, how it is kept, and the bounds."""

import errno
import os

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.unsaved_files import UnsavedFiles, with_path
from swarmpy.worker.executor.container import rescued_volumes
from swarmpy.worker.executor.container.rescued_volumes import MAX_EXTRA_BYTES, Rescue, choose_expired
from swarmpy.worker.executor.container.unsaved_files import summarize
from swarmpy.worker.machine.transient_errors import read_record
from swarmpy.worker.volume.data_search import SearchRoot
from swarmpy.worker.volume.store import anonymous_name
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness
from tests.support.projects import write_files

SQLITE = b"SQLite format 3\0".ljust(512, b"\0")
UNPACKED_NS = 10**18


@pytest.mark.parametrize(
    ("path", "content", "in_layer", "in_sent_files"),
    [
        ("app/notes.db", "x", "/app/notes.db", "/app/notes.db"),
        ("app/notes", SQLITE, "/app/notes", "/app/notes"),
        ("app/notes.db-wal", "x", "/app/notes.db", "/app/notes.db"),
        ("app/pg/PG_VERSION", "17", "/app/pg/", "/app/pg/"),
        ("app/uploads/a.png", "x", "", "/app/uploads/a.png"),
        ("app/uploads/`a\n", "x", "", "/app/uploads/"),
        ("app/empty.db", "", "", ""),
        ("app/logs/access", "x", "", ""),
        ("app/error.log.1", "x", "", ""),
        ("app/__pycache__/a", "x", "", ""),
        ("app/.cache/a.db", "x", "", ""),
        ("app/tmp/a.db", "x", "", ""),
    ],
)
def test_what_counts_as_data(tmp_path, path, content, in_layer, in_sent_files):
    write_files(tmp_path, {path: content})
    roots = (SearchRoot(tmp_path, "/", 0), SearchRoot(tmp_path / "app", "/app", 0, is_sent=True))
    assert ["".join(summarize("web", "t", [root]).paths) for root in roots] == [in_layer, in_sent_files]


def test_unchanged_files_and_links_do_not_count(tmp_path):
    write_files(tmp_path, {"root/shipped.db": "x", "outside/host.db": "x"})
    os.utime(tmp_path / "root/shipped.db", ns=(UNPACKED_NS, UNPACKED_NS))
    (tmp_path / "root/directory").symlink_to("../outside")
    (tmp_path / "root/file.db").symlink_to("../outside/host.db")
    roots = [
        SearchRoot(tmp_path / "root", "/", UNPACKED_NS + 1),
        SearchRoot(tmp_path / "root", "/a", UNPACKED_NS, True),
    ]
    assert summarize("web", "t", roots).paths == ()


def test_a_search_stops_at_its_limit(tmp_path):
    write_files(tmp_path, {f"{number}.db": "x" for number in range(5)})
    assert len(summarize("web", "t", [SearchRoot(tmp_path, "/", 0)], max_entries=3).paths) == 3


@given(st.lists(st.lists(st.sampled_from([*"abcdefghij", "\udcff", "\n", "x" * 99]), min_size=1, max_size=4)))
def test_a_summary_covers_every_path_and_can_be_reported(names):
    paths, summary = ["/" + "/".join(one) for one in names], ()
    for path in paths:
        summary = with_path(summary, path)
    files = UnsavedFiles("web", "t", changed=tuple(summary))
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(files), type=UnsavedFiles) == files
    assert UnsavedFiles("web", "t", changed=tuple(paths)).unacknowledged(summary) == []


def rescue(number, lifetime_s, size_bytes=0, replica="web.1"):
    return Rescue(UnsavedFiles("web", str(number), is_acknowledged=True), replica, number, lifetime_s, size_bytes)


def test_an_unacknowledged_rescue_expires_only_if_a_later_one_repeats_it():
    files = UnsavedFiles("web", "t", ("/a.db",))
    rescues = [Rescue(files, "web.1", at, 1, 2 * MAX_EXTRA_BYTES, digest) for at, digest in enumerate("abcdefgba")]
    assert [one.stopped_at for one in choose_expired(rescues)] == [0, 1]


def test_a_crash_loop_displaces_neither_the_longest_run_nor_another_replica():
    rescues = [rescue(0, 1, replica="web.2"), rescue(1, 1e6, 2 * MAX_EXTRA_BYTES), rescue(2, 50, MAX_EXTRA_BYTES + 1)]
    rescues += [rescue(number, 20 - number) for number in range(3, 10)]
    assert [one.stopped_at for one in choose_expired(rescues)] == [2, 6, 7, 8]


@pytest.fixture
def harness(tmp_path):
    return ExecutorHarness(tmp_path)


async def stopped_task(harness, files):
    """Return a task that has written these files to its anonymous volume at /data."""
    assignment = task("t", ["run"], mounts=(Mount(type=MountType.VOLUME, target="/data"),))
    assignment = msgspec.structs.replace(assignment, keeps_files=True)
    await harness.executor.prepare(assignment, ())
    write_files(harness.volumes.data_dir(anonymous_name("t", "/data")), files)
    return assignment


def kept_files(harness):
    root = harness.volumes.data_dir("web_rescued-t")
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


def failing_link(*numbers):
    """Return a replacement for `os.link` that fails with these errors, and then works."""
    pending, link = list(numbers), os.link

    def fail(*args, **options):
        if pending:
            raise OSError(pending.pop(0), "it fails")
        link(*args, **options)

    return fail


@pytest.mark.parametrize("errors", [(), (errno.EXDEV,), (errno.ENOSPC,)])
async def test_databases_outlast_their_task_and_are_kept_once(harness, monkeypatch, errors):
    monkeypatch.setattr(rescued_volumes.os, "link", failing_link(*errors))
    data = {"a.db": "1", "a.db-wal": "2", "pg/PG_VERSION": "17", "pg/log/1": "3"}
    assignment = await stopped_task(harness, data | {"other": "x"})
    await harness.executor.release(assignment, ())
    assert harness.unsaved.report() == (UnsavedFiles("web", "t", ("/data/a.db", "/data/pg/"), (), "web_rescued-t", 5),)
    harness.volumes.rename("web_rescued-t", "saved")
    await harness.executor.release(assignment, ())  # as after a restart of the worker
    await harness.executor.remove("t")
    assert [one.name for one in harness.volumes.list()] == ["saved"]
    harness.volumes.rename("saved", "web_rescued-t")
    assert kept_files(harness) == data


async def test_a_task_is_not_released_until_its_files_are_kept(harness, monkeypatch):
    monkeypatch.setattr(rescued_volumes.os, "link", failing_link(errno.EIO))
    assignment = await stopped_task(harness, {"a.db": "1"})
    with pytest.raises(SwarmError, match="cannot keep the files of task t"):
        await harness.executor.release(assignment, ())
    await harness.executor.release(assignment, ())
    assert kept_files(harness) == {"a.db": "1"}


def test_a_search_changes_no_access_time(tmp_path):
    """Each change would be a write to the disk, and would tell a cache's cleaner that the file is in use."""
    write_files(tmp_path, {"app/notes": SQLITE})
    paths = (tmp_path, tmp_path / "app", tmp_path / "app/notes")
    for path in paths:
        os.utime(path, ns=(1, path.stat().st_mtime_ns))
    assert summarize("web", "t", [SearchRoot(tmp_path, "/", 0)]).paths == ("/app/notes",)
    assert read_record(paths[-1]) == SQLITE
    assert [path.stat().st_atime_ns for path in paths] == [1, 1, 1]
