"""The container inventory that is reported after connecting to containerd."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, cast

from swarmpy.worker.containerd.task_list import SHIM_RETRY_DELAY_S, SHIM_TIMEOUT_S
from swarmpy.worker.containerd.types import Event, Process, ProcessExit, ProcessStatus
from swarmpy.worker.executor.container.exit_watcher import ContainerExitWatcher
from swarmpy.worker.executor.container.protocols import ContainerdClient
from swarmpy.worker.executor.protocol import ExistingTaskProcess, StartedProcess, TaskExitResult
from tests.support.clock import FakeClock, settle


class SlowClient:
    """A containerd whose list of tasks is made at once and arrives when `arrives` is set."""

    def __init__(self, *processes: Process) -> None:
        self.processes = list(processes)
        self.asked = asyncio.Event()
        self.arrives = asyncio.Event()
        self.events = self.tasks = self

    @asynccontextmanager
    async def subscribe(self, _filter: str) -> AsyncIterator[AsyncIterator[Event]]:
        yield self._events()

    async def _events(self) -> AsyncIterator[Event]:
        await asyncio.Event().wait()
        yield cast(Event, None)

    async def list(self) -> tuple[Process, ...]:
        found = tuple(self.processes)
        self.asked.set()
        await self.arrives.wait()
        return found


class Ear:
    def __init__(self) -> None:
        self.heard: list[Mapping[str, ExistingTaskProcess]] = []

    def inventory(self, found: Mapping[str, ExistingTaskProcess]) -> None:
        self.heard.append(found)

    def exited(self, task_id: str, ended: TaskExitResult) -> None:
        raise AssertionError("nothing ends")

    def delayed(self, task_id: str, reason: str) -> None:
        raise AssertionError("nothing is prepared")


async def describe(_task_id: str, exited: ProcessExit) -> TaskExitResult:
    return TaskExitResult(exited.status, exited.at_s)


async def test_inventory_includes_containers_started_meanwhile() -> None:
    client, ear = SlowClient(Process("old", "", 7, ProcessStatus.RUNNING, "", "", "", False, None)), Ear()
    watch = ContainerExitWatcher(
        cast(ContainerdClient, client), FakeClock(), random.Random(1), lambda pid: pid * 10, describe
    )
    watch.track("before", 6)  # of an earlier connection: containerd has lost it
    running = asyncio.ensure_future(watch.run(cast(Any, ear)))
    await client.asked.wait()
    watch.track("new", 8)
    watch.track("gone", 9)
    watch.erase("gone")
    client.arrives.set()
    await settle()
    running.cancel()
    [found] = ear.heard
    assert {name: (one.started.pid, one.started.start_time) for name, one in found.items()} == {
        "old": (7, 70),
        "new": (8, 80),
    }


async def test_busy_shim_is_retried_and_not_considered_lost() -> None:
    client, ear = SlowClient(Process("busy", "", 0, ProcessStatus.UNKNOWN, "", "", "", False, None)), Ear()
    client.arrives.set()
    clock = FakeClock()
    watch = ContainerExitWatcher(
        cast(ContainerdClient, client), clock, random.Random(1), lambda pid: pid * 10, describe
    )
    running = asyncio.ensure_future(watch.run(cast(Any, ear)))
    await settle()
    assert ear.heard == []
    client.processes = [Process("busy", "", 7, ProcessStatus.RUNNING, "", "", "", False, None)]
    await clock.advance(SHIM_RETRY_DELAY_S)
    assert [found["busy"].started.pid for found in ear.heard] == [7]
    running.cancel()


async def test_unresponsive_shim_is_assumed_running_after_a_timeout() -> None:
    client, ear = SlowClient(Process("mute", "", 0, ProcessStatus.UNKNOWN, "", "", "", False, None)), Ear()
    client.arrives.set()
    clock = FakeClock()
    watch = ContainerExitWatcher(
        cast(ContainerdClient, client), clock, random.Random(1), lambda pid: pid * 10, describe
    )
    running = asyncio.ensure_future(watch.run(cast(Any, ear)))
    await settle()
    for _ in range(round(SHIM_TIMEOUT_S / SHIM_RETRY_DELAY_S) + 1):
        await clock.advance(SHIM_RETRY_DELAY_S)
    [found] = ear.heard
    assert found["mute"].ended is None
    running.cancel()


async def test_new_run_is_not_mistaken_for_the_previous_one() -> None:
    """The list was made when the last run had just ended: the container has been started again meanwhile."""
    before = Process("again", "", 7, ProcessStatus.STOPPED, "", "", "", False, ProcessExit(1, 2.0))
    client, ear = SlowClient(before), Ear()
    watch = ContainerExitWatcher(
        cast(ContainerdClient, client), FakeClock(), random.Random(1), lambda pid: pid * 10, describe
    )
    running = asyncio.ensure_future(watch.run(cast(Any, ear)))
    await client.asked.wait()
    watch.erase("again")
    watch.track("again", 8)
    client.arrives.set()
    await settle()
    running.cancel()
    assert ear.heard == [{"again": ExistingTaskProcess(StartedProcess(8, 80))}]
