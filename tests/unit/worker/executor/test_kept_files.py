"""A container's own files: which are kept for the next task, which are cleared, and which are rescued."""

import os
import socket
import time

import pytest
from msgspec.structs import replace

from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import FileFate, KeptFiles
from swarmpy.model.storage.removed_volume import MAX_KEPT_S, deletion_time
from swarmpy.model.workload.local_restart import LocalRestartPolicy
from swarmpy.worker.executor.container.unsaved_files import FAILED_START_FILES_S
from tests.support.projects import write_files
from tests.support.replica_files import Replica

HOUR_S = 3600
NONE, FILES, DATA = KeptFiles


@pytest.fixture
async def replica(tmp_path):
    await (started := Replica(tmp_path)).start()
    return started


@pytest.mark.parametrize(
    ("path", "content", "during_start", "later"),
    [
        ("app/uploads/a.png", "x", FILES, DATA),
        ("installed", "", FILES, DATA),
        ("app/notes.db", "x", DATA, DATA),
        ("tmp/shop.db", "x", DATA, DATA),
        ("tmp/kafka-logs/orders-0/00000000.log", "x", FILES, DATA),
        ("tmp/sess_1", "x", FILES, FILES),
        ("tmp/hsperfdata_root/1", "x", FILES, FILES),
        ("app/logs/payments.csv", "x", FILES, FILES),
        ("app/.cache/a.db", "x", FILES, FILES),
        ("root/.ash_history", "x", FILES, FILES),
        ("app/server.pid", "1", NONE, NONE),
        ("tmp/.X99-lock", "1", NONE, NONE),
        ("run/app/lock", "1", NONE, NONE),
        ("etc/resolv.conf", "", NONE, NONE),  # the runtime's mount point
    ],
)
async def test_what_is_kept(replica, path, content, during_start, later):
    write_files(replica.layer, {path: content})
    assert await replica.own_files.search(replica.task, KeptFiles.NONE) is during_start
    await replica.own_files.record_start_end(replica.task, time.time() - HOUR_S)
    assert await replica.own_files.search(replica.task, KeptFiles.NONE) is later


async def test_the_next_task_gets_the_files_without_those_of_the_old_process(replica, tmp_path, monkeypatch):
    outside = write_files(tmp_path / "outside", {"run/host.pid": "1"})
    runtime = {"tmp/.X0-lock": "1", "run/app/lock": "", "app/tmp/pids/server.pid": "1"}
    write_files(replica.layer, runtime | {"app/upload": "x", "app/logs/a.log": "x", "tmp/a": "x"})
    write_files(replica.volume, {"row": "x", "db.pid": "1"})
    (replica.layer / "var").symlink_to(outside)
    monkeypatch.chdir(replica.layer)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("app/puma.sock")
    await replica.exit()
    earlier = replica.task
    await replica.start()
    await replica.own_files.before_start(replica.task, earlier)  # as after a restart of the worker
    assert replica.files() == ["app/logs/a.log", "app/upload", "tmp/a"]
    assert not (replica.layer / "run/app").exists() and (outside / "run/host.pid").exists()
    assert [path.name for path in replica.volume.iterdir()] == ["row"]
    assert replica.harness.unsaved.report() is None


@pytest.mark.parametrize(
    ("path", "max_attempts", "kept"), [("key", 0, [1, 1, 0]), ("key", 3, [1, 0]), ("a.db", 0, [2, 2, 2, 2])]
)
async def test_failing_starts_set_aside_only_the_files_of_starts(tmp_path, path, max_attempts, kept):
    replica, found = Replica(tmp_path), []
    for _ in kept:
        await replica.start(restart=LocalRestartPolicy(RestartPolicy(max_attempts=max_attempts)))
        write_files(replica.layer, {path: "x"})
        found.append(await replica.exit(has_failed_start=True))
    assert found == kept
    assert replica.set_aside() == ({"key"} if path == "key" else set()) and not replica.harness.unsaved.report()


@pytest.mark.parametrize(("has_worked", "kept_s"), [(True, MAX_KEPT_S), (False, FAILED_START_FILES_S)])
async def test_what_only_failed_starts_have_written_expires_sooner(replica, has_worked, kept_s):
    await replica.harness.clock.advance(HOUR_S)
    write_files(replica.layer, {"key": "x"})
    await replica.end_start()
    await replica.exit(has_failed_start=not has_worked)
    while replica.kept:
        await replica.start()
        await replica.exit(has_failed_start=True)
    (volume,) = replica.harness.volumes.list("web_*")
    assert deletion_time(volume.name) == replica.harness.clock.now() + kept_s


@pytest.mark.parametrize(
    ("later", "left", "set_aside"),
    [
        ("app/logs/out", [], {"app/logs/out", "key", "tmp/lock"}),
        ("app/upload", ["app/upload", "key"], {"tmp/lock"}),
        ("tmp/queue", ["key", "tmp/lock", "tmp/queue"], set()),
        ("tmp/topics/0", ["key", "tmp/lock", "tmp/topics/0"], set()),
    ],
)
@pytest.mark.parametrize("hangs", [False, True])
async def test_what_is_set_aside_for_a_start_that_fails_or_hangs(replica, later, left, set_aside, hangs):
    write_files(replica.layer, {"key": "x", "tmp/lock": ""})
    await replica.end_start()
    write_files(replica.layer, {later: "x"})
    await replica.exit()
    for _ in range(1 if hangs else 3):
        await replica.start()
        assert not hangs or await replica.own_files.give_up_start(replica.task, replica.kept) is bool(set_aside)
        await replica.exit(has_failed_start=not hangs)
    await replica.start()
    assert (replica.files(), replica.set_aside()) == (left, set_aside)


@pytest.mark.parametrize(("listen_s", "timeout_s"), [(None, 0), (1, 60), (20, 100), (500, 0)])
async def test_a_start_is_compared_with_the_last_one(replica, listen_s, timeout_s):
    write_files(replica.layer, {"a.db": "x"})
    at = replica.harness.clock.now() + (listen_s or 5)
    await replica.own_files.record_start_end(replica.task, at, listens=listen_s is not None)
    await replica.exit()
    await replica.start()
    assert await replica.own_files.start_timeout_s(replica.task) == timeout_s


async def test_an_update_rescues_a_database_that_an_earlier_task_wrote(replica):
    write_files(replica.layer, {"app/a.db": "x", "app/upload": "x"})
    await replica.exit()
    await replica.start()
    os.utime(replica.harness.directories.task_dir("t2") / "container/image.json", (0, time.time() + HOUR_S))
    await replica.exit(FileFate.DISCARD)
    (rescue,) = replica.harness.unsaved.report()
    assert (rescue.paths, rescue.is_displaced) == (("/app/a.db",), False)


async def test_rescues_stay_until_they_are_acknowledged_or_repeated(tmp_path):
    replica = Replica(tmp_path)
    for content in "abcdefgg":
        await replica.start()
        write_files(replica.layer, {"a.db": content})
        await replica.harness.clock.advance(1)
        await replica.exit(FileFate.DISCARD)
    unsaved = replica.harness.unsaved
    await unsaved.expire([])
    assert sorted(files.task_id for files in unsaved.report()) == ["t1", "t2", "t3", "t4", "t5", "t6", "t8"]
    await unsaved.expire([replace(replica.task, acknowledged=tuple(f"t{number}" for number in range(2, 9)))])
    assert len(unsaved.report()) == 6 and unsaved.report()[0].task_id == "t1"


async def test_the_first_update_of_a_task_without_a_history_rescues_all_its_data(replica):
    (replica.harness.directories.task_dir("t1") / "container/history.json").unlink()
    await replica.end_start()
    write_files(replica.layer, {"app/upload": "x"})
    replica.task = replace(replica.task, file_fate=FileFate.DISCARD)
    await replica.exit(FileFate.DISCARD)
    assert replica.rescued() == {"upload"}
