"""A container's own files: which are kept for the next task, which are cleared, and which are rescued."""

import os
import socket
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.spec.service_spec import Mount, RestartPolicy
from swarmpy.model.states import FileFate, KeptFiles, MountType
from swarmpy.model.workload.local_restart import LocalRestartPolicy
from swarmpy.worker.containerd import types
from swarmpy.worker.volume.store import anonymous_name
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness
from tests.support.projects import write_files

HOUR_S = 3600


class Replica:
    """The tasks of one replica, whose overlay layers are plain directories."""

    def __init__(self, state):
        self.harness, self.own_files = (harness := ExecutorHarness(state)), harness.own_files
        self.task, self.kept, self.started = None, KeptFiles.NONE, 0
        harness.images.mounts = self._mounts

    async def _mounts(self, key):
        (layer := self.harness.state / "layers" / key).mkdir(parents=True, exist_ok=True)
        return (types.Mount("overlay", "overlay", (f"upperdir={layer}",)),)

    @property
    def layer(self):
        return self.harness.state / "layers" / self.task.id

    @property
    def volume(self):
        return self.harness.volumes.data_dir(anonymous_name(self.task.id, "/data"))

    async def start(self, **fields):
        """Start a task, which takes its predecessor's files if that has kept any."""
        earlier, self.started = self.task if self.kept else None, self.started + 1
        new = task(f"t{self.started}", ["run"], mounts=(Mount(type=MountType.VOLUME, target="/data"),))
        self.task = replace(new, keeps_files=True, file_fate=FileFate.KEEP, **fields)
        await self.harness.executor.prepare(self.task, ())
        await self.own_files.before_start(self.task, earlier)

    async def end_start(self, *, before_writes):
        await self.own_files.record_start_end(self.task, time.time() + (-HOUR_S if before_writes else HOUR_S))

    async def exit(self, fate=FileFate.KEEP, *, has_failed_start=False):
        self.kept = await self.own_files.after_exit(
            self.task, self.kept, is_lost=False, has_failed_start=has_failed_start
        )
        await self.harness.executor.release(replace(self.task, file_fate=fate if self.kept else FileFate.DISCARD), ())
        kept, self.kept = self.kept, self.kept if fate is FileFate.KEEP else KeptFiles.NONE
        return kept

    def files(self):
        return sorted(str(path.relative_to(self.layer)) for path in self.layer.rglob("*") if not path.is_dir())


@pytest.fixture
async def replica(tmp_path):
    await (started := Replica(tmp_path)).start()
    return started


@pytest.mark.parametrize(
    ("path", "content", "during_start", "later"),
    [
        ("app/uploads/a.png", "x", KeptFiles.FROM_STARTS, KeptFiles.DATA),
        ("installed", "", KeptFiles.FROM_STARTS, KeptFiles.DATA),
        ("app/notes.db", "x", KeptFiles.DATA, KeptFiles.DATA),
        ("app/logs/access", "x", KeptFiles.NONE, KeptFiles.NONE),
        ("app/.cache/a.db", "x", KeptFiles.NONE, KeptFiles.NONE),
        ("app/server.pid", "1", KeptFiles.NONE, KeptFiles.NONE),
        ("tmp/upload", "x", KeptFiles.NONE, KeptFiles.NONE),
        ("root/.ash_history", "x", KeptFiles.NONE, KeptFiles.NONE),
        ("etc/resolv.conf", "", KeptFiles.NONE, KeptFiles.NONE),  # the runtime's mount point
    ],
)
async def test_what_is_kept(replica, path, content, during_start, later):
    write_files(replica.layer, {path: content})
    assert await replica.own_files.search(replica.task, KeptFiles.NONE) is during_start
    await replica.end_start(before_writes=True)
    assert await replica.own_files.search(replica.task, KeptFiles.NONE) is later


async def test_the_next_task_gets_the_files_without_those_of_the_old_process(replica, tmp_path, monkeypatch):
    outside = write_files(tmp_path / "outside", {"run/host.pid": "1"})
    runtime = {"tmp/.X0-lock": "1", "run/app/lock": "", "app/tmp/pids/server.pid": "1"}
    write_files(replica.layer, runtime | {"app/upload": "x", "app/logs/a.log": "x"})
    write_files(replica.volume, {"row": "x", "db.pid": "1"})
    (replica.layer / "var").symlink_to(outside)
    monkeypatch.chdir(replica.layer)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("app/puma.sock")
    await replica.exit()
    earlier = replica.task
    await replica.start()
    await replica.own_files.before_start(replica.task, earlier)  # as after a restart of the worker
    assert replica.files() == ["app/logs/a.log", "app/upload"]
    assert not (replica.layer / "run/app").exists() and (outside / "run/host.pid").exists()
    assert [path.name for path in replica.volume.iterdir()] == ["row"]
    assert replica.harness.unsaved.report() is None


@pytest.mark.parametrize(
    ("path", "max_attempts", "kept"), [("key", 0, [1, 1, 0]), ("key", 3, [1, 0]), ("a.db", 0, [2, 2, 2, 2])]
)
async def test_failing_starts_drop_only_the_files_of_starts(tmp_path, path, max_attempts, kept):
    replica, found = Replica(tmp_path), []
    for _ in kept:
        await replica.start(restart=LocalRestartPolicy(RestartPolicy(max_attempts=max_attempts)))
        write_files(replica.layer, {path: "x"})
        found.append(await replica.exit(has_failed_start=True))
    assert found == kept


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


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(steps=st.lists(st.sampled_from(["upload", "database", "log", "crash", "failed start", "move", "update"])))
async def test_each_file_is_in_the_task_or_rescued_unless_an_update_dropped_it(tmp_path_factory, steps):
    replica, expected = Replica(tmp_path_factory.mktemp("node")), set()
    await replica.start()
    for number, step in enumerate(steps):
        if path := {"upload": f"u{number}", "database": f"{number}.db", "log": f"{number}.log"}.get(step):
            await replica.end_start(before_writes=True)
            write_files(replica.layer, {f"app/{path}": path})
            expected |= {path} if step != "log" else set()
            continue
        fate = {"move": FileFate.RESCUE, "update": FileFate.DISCARD}.get(step, FileFate.KEEP)
        await replica.exit(fate, has_failed_start=step == "failed start")
        if fate is not FileFate.KEEP:
            rescued = replica.harness.volumes.data_dir(f"web_rescued-{replica.task.id}").glob("*")
            assert {path.name for path in rescued} == {name for name in expected if step == "move" or ".db" in name}
            expected = set()
        await replica.start()
        assert {f"app/{name}" for name in expected} <= set(replica.files())
