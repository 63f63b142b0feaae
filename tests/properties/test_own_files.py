"""A container's own files under full disks, crashes, failing and hanging starts, restarts, moves and updates.

Each file that Compose would keep is in the task, or is set aside. Data leaves the task only if the replica moves, and
the node then reports its volume for an issue.
"""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarmpy.daemon.full_disk import DiskReserve
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import FileFate, KeptFiles
from swarmpy.model.storage.written_files import MAX_FAILED_STARTS
from swarmpy.worker.executor.container import full_disk
from swarmpy.worker.executor.container.files import ContainerFiles
from tests.support.projects import write_files
from tests.support.replica_files import Replica

DATA = {"upload": "app/uploads/{}", "database": "app/{}.db", "shop": "tmp/{}.db", "topic": "tmp/topics/{}.log"}
OTHERS = {"session": "tmp/sess_{}", "payments": "app/logs/{}.csv"}
EVENTS = ("crash", "fail", "hang", "restart", "move", "update", "fill_disk", "free_disk")


class Node:
    """One replica on a disk that can be full. `expected` has the kind of each file that Compose would have now."""

    def __init__(self, state, monkeypatch):
        self.replica, self.expected, self.is_full, self.count = Replica(state), {}, False, 0
        save = ContainerFiles.save_history

        def save_history(files, history):
            if self.is_full:
                raise SwarmError(Code.RESOURCE_EXHAUSTED, "no space left on device")
            save(files, history)

        monkeypatch.setattr(ContainerFiles, "save_history", save_history)
        monkeypatch.setattr(DiskReserve, "is_disk_full", lambda _: self.is_full)
        monkeypatch.setattr(full_disk, "LARGE_FILES", 1)

    def write(self, kind, template):
        self.count += 1
        write_files(self.replica.layer, {(path := template.format(self.count)): path})
        self.expected[path] = kind

    async def start(self, **options):
        await self.replica.start(**options)
        self.write("start", "etc/key{}")
        self.write("start", "tmp/lock{}")

    async def serve(self, **options):
        await self.start(**options)
        await self.replica.end_start()

    async def fill_disk(self):
        self.is_full = True

    async def free_disk(self):
        self.is_full = False

    async def crash(self):
        await self.replica.exit()
        await self.serve()

    async def fail(self):
        await self.replica.exit()
        for _ in range(MAX_FAILED_STARTS + 1):
            await self.start()
            await self.replica.exit(has_failed_start=True)
        await self.serve()

    async def hang(self):
        await self.replica.exit()
        await self.start()
        if await self.replica.own_files.give_up_start(self.replica.task, self.replica.kept):
            await self.replica.exit()
            await self.start()
        await self.replica.end_start()

    async def restart(self):
        replica, old = self.replica, self.replica.task
        replica.kept = kept = await replica.own_files.search(old, replica.kept)
        if kept is KeptFiles.DATA or await replica.own_files.uses_tmp(old):
            await replica.exit(is_lost=True)
            await self.serve()
        else:
            await self.serve(copies=True)
        await replica.release(old, FileFate.RESCUE, kept)

    async def move(self):
        await self.replica.exit(FileFate.RESCUE, is_lost=True)
        rescued, set_aside = self.replica.rescued(), self.replica.set_aside()
        for path, kind in self.expected.items():
            assert path.rpartition("/")[2] in rescued or (kind not in DATA and path in set_aside), path
        self.expected.clear()
        await self.serve()

    async def update(self):
        await self.replica.exit(FileFate.DISCARD, is_lost=True)
        databases = {path.rpartition("/")[2] for path, kind in self.expected.items() if kind == "database"}
        assert databases <= self.replica.rescued()
        self.expected.clear()
        await self.serve()

    def check(self, step):
        missing = self.expected.keys() - self.replica.files()
        assert missing <= self.replica.set_aside()
        assert not missing or step in ("fail", "hang")
        assert {self.expected.pop(path) for path in missing} <= {"start", "payments"}


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(steps=st.lists(st.sampled_from([*DATA, *OTHERS, *EVENTS, *EVENTS]), min_size=4, max_size=14))
@example(steps=["upload", "fill_disk", "crash", "free_disk", "crash", "restart", "hang", "move"])
@example(steps=["fill_disk", "crash", "topic", "crash", "fail", "free_disk", "fail", "hang"])
@example(steps=["payments", "crash", "restart", "hang", "session", "fail", "move"])
async def test_each_file_is_in_the_task_or_set_aside(tmp_path_factory, steps):
    with pytest.MonkeyPatch.context() as monkeypatch:
        node = Node(tmp_path_factory.mktemp("node"), monkeypatch)
        await node.serve()
        for step in steps:
            if template := (DATA | OTHERS).get(step):
                node.write(step, template)
            else:
                await getattr(node, step)()
            node.check(step)
    assert {"move", "update"} & set(steps) or not node.replica.rescued(), "no restart raises an issue"
