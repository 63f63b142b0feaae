"""Attach sessions to a container's main process."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.standalone.sessions import (
    AttachParams,
    AttachSessionResult,
    DetachEvent,
    SessionEvent,
    SignalEvent,
    StdinChunk,
    attach,
)
from tests.support.clock import settle
from tests.support.container_api import ContainerApiHarness, container_api
from tests.support.task_executor import ScriptedExecutor
from tests.unit.worker.standalone.test_lifecycle import record

AWAY = SwarmError(Code.UNAVAILABLE, "containerd does not answer")


async def typed(*events: SessionEvent) -> AsyncIterator[SessionEvent]:
    for event in events:
        yield event


async def ready(_tty: bool) -> None:
    """Nobody is told here."""


async def nothing() -> AsyncIterator[SessionEvent]:
    """Whoever is attached only listens."""
    await asyncio.get_running_loop().create_future()
    yield DetachEvent()


async def drop(_stream: Stream, _data: bytes) -> None:
    """Nothing is said here."""


@pytest.mark.parametrize(("stdin_once", "closed"), [(True, True), (False, False)])
async def test_stdin_closes_with_the_first_client_only_with_stdin_once(
    tmp_path: Path, stdin_once: bool, closed: bool
) -> None:
    config = msgspec.structs.replace(record().config, open_stdin=True, stdin_once=stdin_once)
    async with container_api(tmp_path, record(config=config)) as node:
        await node.api.start("one")
        (tmp_path / "tasks" / "c1").mkdir(parents=True)
        program = os.open(node.api.files("c1").stdin_fifo(), os.O_RDONLY | os.O_NONBLOCK)
        events = typed(StdinChunk(b"save\n"), StdinChunk(b""), DetachEvent())
        assert await attach(node.api, AttachParams("one", stdin=True), events, ready, drop) == AttachSessionResult()
        assert os.read(program, 100) == b"save\n"
        os.close(program)
        assert ("close-stdin c1" in node.tasks.calls) is closed


async def test_signal_is_not_blocked_by_unread_input(tmp_path: Path) -> None:
    config = msgspec.structs.replace(record().config, open_stdin=True)
    async with container_api(tmp_path, record(config=config)) as node:
        await node.api.start("one")
        (tmp_path / "tasks" / "c1").mkdir(parents=True)
        program = os.open(node.api.files("c1").stdin_fifo(), os.O_RDONLY | os.O_NONBLOCK)
        events = typed(StdinChunk(bytes(1 << 20)), SignalEvent("INT"))
        attached = asyncio.ensure_future(attach(node.api, AttachParams("one", stdin=True), events, ready, drop))
        await settle()
        assert "signal-2 c1" in node.executor.calls
        attached.cancel()
        os.close(program)


class Logging(ScriptedExecutor):
    """Keeps logs from the start of a task until it is released, as the executor of containers does."""

    def __init__(self) -> None:
        super().__init__()
        self.logs: LogStore | None = None

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        assert self.logs is not None
        self.logs.directory(assignment.id).mkdir(parents=True, exist_ok=True)
        self.logs.open(assignment.id, LogDriver())
        return await super().prepare(assignment, held)

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        await super().release(assignment, host_ports)
        assert self.logs is not None
        await self.logs.finish(assignment.id)


def say(node: ContainerApiHarness, text: bytes) -> None:
    """Write what the program says."""
    log = node.api.logs.get("c1")
    assert log is not None
    descriptor = os.open(log.fifo(Stream.STDOUT), os.O_WRONLY)
    os.write(descriptor, text)
    os.close(descriptor)


async def test_session_lasts_until_auto_removal_completes(tmp_path: Path) -> None:
    config = msgspec.structs.replace(record().config, auto_remove=True)
    executor = Logging()
    async with container_api(tmp_path, record(config=config), executor=executor) as node:
        executor.logs = node.api.logs
        executor.errors["remove"] = [AWAY]
        attached = asyncio.ensure_future(
            attach(node.api, AttachParams("one", start=True, stdout=True), nothing(), ready, drop)
        )
        await settle()
        executor.exit("c1", 3)
        await settle()
        assert not attached.done()
        await node.clock.advance(10.0)
        assert await attached == AttachSessionResult(3)
        assert not node.manager.records


async def test_start_during_cleanup_attaches_to_the_next_run(tmp_path: Path) -> None:
    executor, heard = Logging(), []

    async def hear(_stream: Stream, data: bytes) -> None:
        heard.append(data)

    async with container_api(tmp_path, record(), executor=executor) as node:
        executor.logs = node.api.logs
        await node.api.start("one")
        executor.errors["release"] = [AWAY]
        executor.exit("c1", 0)
        await settle()
        attached = asyncio.ensure_future(
            attach(node.api, AttachParams("one", start=True, stdout=True), nothing(), ready, hear)
        )
        await node.clock.advance(10.0)
        say(node, b"again")
        await settle()
        assert heard == [b"again"]
        executor.exit("c1", 3)
        assert await attached == AttachSessionResult(3)
