"""Tests of registering task namespaces for DNS, from both ends of the socket."""

from __future__ import annotations

import asyncio
import contextlib
import random
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from scripts.cluster import until
from swarmpy.worker.dataplane.client import DataPlaneClient
from swarmpy.worker.dataplane.control import ControlServer
from swarmpy.worker.dataplane.protocol import TaskGone, TaskNamespace, Tasks, TaskServed
from swarmpy.worker.dataplane.task_dns_client import TaskDnsClient
from tests.support.clock import FakeClock, settle
from tests.unit.worker.dataplane.test_control import FakePlane

DEADLINE_S = 60.0
ONE, TWO = (TaskNamespace(task_id=t, netns=f"/pins/{t}") for t in ("t1", "t2"))


class Answering(FakePlane):
    """Answers each namespace at once."""

    def __init__(self, server: ControlServer) -> None:
        super().__init__()
        self._server = server
        self.problem = ""

    def update_task_dns(self, message: TaskNamespace | Tasks | TaskGone) -> None:
        super().update_task_dns(message)
        if isinstance(message, TaskNamespace):
            self._server.send(TaskServed(task_id=message.task_id, problem=self.problem))


class World:
    """Names of a worker, and a data plane that comes and goes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.clock = FakeClock()
        self.names = TaskDnsClient(path, clock=self.clock, rng=random.Random(1), wait_s=0.2)
        self.server = ControlServer()
        self.plane = Answering(self.server)

    async def start(self) -> Answering:
        """Begin a new data plane, and return it once the worker has found it."""
        self.server = ControlServer()
        self.plane = Answering(self.server)
        await self.server.start(self.path, self.plane)
        await self.clock.advance(5.0)
        await self.clock.advance(1.0)
        return self.plane

    async def advance_until(self, condition: Callable[[], object]) -> None:
        """Advance the clock by a second before each poll, so that the client's retries fall due."""

        async def poll() -> object:
            await self.clock.advance(1.0)
            return condition()

        await until(poll)


@contextlib.asynccontextmanager
async def world() -> AsyncIterator[World]:
    with tempfile.TemporaryDirectory(prefix="dp-") as folder:
        made = World(Path(folder) / "dataplane.sock")
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
            life = tasks.create_task(made.names.run())
            await settle()
            try:
                yield made
            finally:
                life.cancel()
                await made.server.close()


async def test_registration_is_acknowledged() -> None:
    async with world() as it:
        plane = await it.start()
        assert await it.names.serve(ONE) == ""
        plane.problem = "not root"
        assert await it.names.serve(ONE) == "not root"
        it.names.erase("t1")
        await it.advance_until(lambda: len(plane.named) == 3)
        assert plane.named == [ONE, ONE, TaskGone(task_id="t1")]


async def test_registration_times_out_and_is_resent_after_connecting() -> None:
    async with world() as it:
        assert "did not respond" in await it.names.serve(ONE)
        it.names.erase("t9")
        plane = await it.start()
        await it.advance_until(lambda: len(plane.named) == 2)
        assert plane.named == [ONE, TaskGone(task_id="t9")], "not all there are: the data plane keeps what it has"


async def test_all_namespaces_are_resent_to_a_new_data_plane() -> None:
    async with world() as it:
        plane = await it.start()
        it.names.replace([ONE])
        assert await it.names.serve(TWO) == ""
        assert plane.named == [Tasks(tasks=(ONE,)), TWO]
        await it.server.close()
        it.names.erase("t1")
        plane = await it.start()
        await it.advance_until(lambda: plane.named)
        assert plane.named == [Tasks(tasks=(TWO,))]


async def test_a_worker_in_a_cluster_has_both_connections() -> None:
    async with world() as it:
        plane = await it.start()
        member = await DataPlaneClient.connect(it.path, node_id="n", cluster_id="c")
        assert await it.names.serve(ONE) == ""
        assert plane.configured
        async with asyncio.timeout(DEADLINE_S), contextlib.aclosing(member.events()) as events:
            for _ in range(2):
                assert not isinstance(await anext(events), TaskServed)
        await member.close()


async def test_newest_worker_connection_gets_the_responses() -> None:
    async with world() as it:
        await it.start()
        assert await it.names.serve(ONE) == ""
        later = TaskDnsClient(it.path, clock=it.clock, rng=random.Random(2), wait_s=0.2)
        async with asyncio.TaskGroup() as tasks:
            life = tasks.create_task(later.run())
            await settle()
            assert await later.serve(TWO) == ""
            life.cancel()
