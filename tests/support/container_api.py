"""A harness for the standalone container API, with real worker components and a fake containerd."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import cast

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.errors import SwarmError, precondition
from swarmpy.event_bus import EventBus
from swarmpy.model.cluster.node import Platform
from swarmpy.model.states import Runtime
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.containerd.types import Process, ProcessStatus
from swarmpy.worker.executor.container.components import ContainerSubsystem
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.event_feed import ContainerEventPublisher
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.manager import ContainerManager
from swarmpy.worker.standalone.network_attacher import NetworkAttacher
from swarmpy.worker.standalone.record import ContainerRecord, ContainerRecordStore
from swarmpy.worker.task.runner import TaskRunner
from swarmpy.worker.templates import expand_assignment
from tests.support.clock import FakeClock
from tests.support.inline_executor import InlineExecutor
from tests.support.task_executor import ScriptedExecutor


class FillableRecordStore(ContainerRecordStore):
    """A record store that can simulate a full disk."""

    full: SwarmError | None = None

    def save(self, record: ContainerRecord) -> None:
        if self.full is not None:
            raise self.full
        super().save(record)


@dataclass
class FakeTasks:
    """A fake of the containerd task calls that the API makes directly. The next calls raise `errors`."""

    frozen: set[str] = field(default_factory=set)
    running: set[str] = field(default_factory=set)
    errors: list[SwarmError] = field(default_factory=list)
    calls: list[str] = field(default_factory=list)

    def _record_call(self, call: str, container_id: str) -> None:
        self.calls.append(f"{call} {container_id}")
        if self.errors:
            raise self.errors.pop(0)

    async def pause(self, container_id: str) -> None:
        self._record_call("pause", container_id)
        self.frozen.add(container_id)

    async def resume(self, container_id: str) -> None:
        self._record_call("resume", container_id)
        if container_id not in self.frozen:
            raise precondition("it is not paused")
        self.frozen.discard(container_id)

    async def close_stdin(self, container_id: str) -> None:
        self._record_call("close-stdin", container_id)

    async def list(self) -> tuple[Process, ...]:
        return tuple(
            Process(
                one,
                "",
                9,
                ProcessStatus.PAUSED if one in self.frozen else ProcessStatus.RUNNING,
                "",
                "",
                "",
                False,
                None,
            )
            for one in sorted(self.frozen | self.running)
        )


@dataclass
class ContainerApiHarness:
    api: ContainerApi
    clock: FakeClock
    executor: ScriptedExecutor
    tasks: FakeTasks
    records: FillableRecordStore

    @property
    def manager(self) -> ContainerManager:
        return self.api.manager


async def _noop(_container: ContainerRecord | Assignment) -> None:
    """Do nothing; containers have no networks or volumes in this harness."""


@asynccontextmanager
async def container_api(
    directory: Path,
    *records: ContainerRecord,
    journal: MemoryJournal | None = None,
    executor: ScriptedExecutor | None = None,
    tasks: FakeTasks | None = None,
    node_restarted: bool = False,
    full: SwarmError | None = None,
) -> AsyncIterator[ContainerApiHarness]:
    """Run a worker on the state in `directory`. Leaving the context simulates a worker crash.

    Args:
        records: saved first, replacing existing records with the same ids.
        full: the error that all later writes raise.
    """
    kept = FillableRecordStore(directory / "containers")
    for record in records:
        kept.save(record)
    kept.full = full
    clock, rng = FakeClock(), random.Random(1)
    executor, tasks = executor or ScriptedExecutor(), tasks or FakeTasks()
    timers, logs = Timers(clock), LogStore(directory / "tasks", clock, InlineExecutor())
    event_feed = ContainerEventPublisher(EventBus(clock), clock)
    runner = TaskRunner(
        executors=dict.fromkeys(Runtime, executor),
        journal=journal or MemoryJournal(),
        timers=timers,
        clock=clock,
        rng=rng,
        boot_id="boot",
        events=event_feed,
        is_kept=kept.exists,
    )
    keeper = ContainerManager(
        records=kept,
        runner=runner,
        timers=timers,
        clock=clock,
        rng=rng,
        event_feed=event_feed,
        delete=executor.remove,
        release_volumes=_noop,
        node_restarted=node_restarted,
    )
    node = NodeInfoForTasks("n1", "host-a", Platform(), "127.0.0.2")
    parts = SimpleNamespace(
        executor=executor,
        client=SimpleNamespace(tasks=tasks),
        expand_placeholders=lambda task: expand_assignment(task, node),
    )
    containers = cast(ContainerSubsystem, parts)
    joining = NetworkAttacher(keeper, LocalNetworks(directory / "networks"), _noop, clock, rng)
    api = ContainerApi(keeper, joining, containers, runner, logs, clock)
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(part.run()) for part in (timers, runner, keeper)]
        await keeper.ready.wait()
        yield ContainerApiHarness(api, clock, executor, tasks, kept)
        for task in running:
            task.cancel()
    logs.close()
