"""`swarmpy logs --follow` ends when the container exits, after all output has been read."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.container import RestartKind, RestartRule
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.protocol import StartedProcess
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.standalone.streaming import stream_logs
from tests.support.clock import run_iterations, settle
from tests.support.container_api import ContainerApiHarness, container_api
from tests.support.task_executor import ScriptedExecutor
from tests.unit.worker.standalone.test_lifecycle import record


class Logging(ScriptedExecutor):
    """Each program says something, and its last words are read when it is released."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.logs: LogStore | None = None
        self.may_release = asyncio.Event()
        self.may_release.set()

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        assert self.logs is not None
        (self.directory / "tasks" / assignment.id).mkdir(parents=True, exist_ok=True)
        self.logs.open(assignment.id, LogDriver())
        return await super().start(assignment, host_ports)

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        assert self.logs is not None
        await self.may_release.wait()
        if (log := self.logs.get(assignment.id)) is not None:
            said = os.open(log.fifo(Stream.STDOUT), os.O_WRONLY | os.O_NONBLOCK)
            os.write(said, b"bye\n")
            os.close(said)
        await self.logs.finish(assignment.id)
        await run_iterations(3)  # the network is still to be taken back


async def follow(node: ContainerApiHarness, *, follow: bool = True) -> bytes:
    answers = stream_logs(node.api, pb.ContainerLogsRequest(ref="one", follow=follow))
    return b"".join([line.data async for answer in answers for line in answer.lines])


async def test_follow_ends_after_the_final_output(tmp_path: Path) -> None:
    executor = Logging(tmp_path)
    async with container_api(tmp_path, record(), executor=executor) as node, asyncio.timeout(20):
        executor.logs = node.api.logs
        await node.api.start("one")
        following = asyncio.ensure_future(follow(node))
        await settle()
        node.executor.exit("c1", 0)
        assert await following == b"bye\n"


async def test_logs_after_exit_include_the_final_output(tmp_path: Path) -> None:
    executor = Logging(tmp_path)
    async with container_api(tmp_path, record(), executor=executor) as node, asyncio.timeout(20):
        executor.logs = node.api.logs
        await node.api.start("one")
        assert await follow(node, follow=False) == b""
        executor.may_release.clear()
        node.executor.exit("c1", 0)
        await node.manager.wait_for_exit("c1", 1)
        reading = asyncio.ensure_future(follow(node, follow=False))
        await settle()
        executor.may_release.set()
        assert await reading == b"bye\n"


async def test_follow_ends_only_when_no_restart_is_pending(tmp_path: Path) -> None:
    rule, executor = RestartRule(RestartKind.ALWAYS), Logging(tmp_path)
    async with container_api(tmp_path, record(rule, in_a_row=3), executor=executor) as node, asyncio.timeout(20):
        executor.logs = node.api.logs
        await node.api.start("one")
        for _ in range(2):
            node.executor.exit("c1", 1)
            await settle()
        following = asyncio.ensure_future(follow(node))
        await settle()
        assert not following.done(), "it is to run again"
        await node.api.stop("one")
        assert await following == b"bye\nbye\n"
