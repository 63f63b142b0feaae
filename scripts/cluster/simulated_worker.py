"""An executor that starts no processes and a journal without a disk, for simulating thousands of workers."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable

from swarmpy.model.networking.endpoints import HostPort
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.protocol import ExecutorListener, StartedProcess, TaskExitResult, signal_number
from swarmpy.worker.health.checks import HealthCheckConfig, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.task.journal import TaskRecord

_FIRST_PORT = 20000
_PORT_COUNT = 12000


class FakeExecutor:
    """An in-memory executor for any runtime, whose operations complete immediately.

    Any signal ends a task at once with that signal's exit code. Call `exit(task_id, code)` to simulate an exit.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        """
        Args:
            now: returns the wall time in seconds, for exit timestamps.
        """
        self._now = now
        self._pids = itertools.count(1)
        self._ports = itertools.count()
        self._running: set[str] = set()
        self._listener: ExecutorListener | None = None

    @property
    def running(self) -> frozenset[str]:
        return frozenset(self._running)

    def exit(self, task_id: str, code: int) -> None:
        """End a task as if its process had exited with `code` (below zero: -signal)."""
        if task_id in self._running and self._listener is not None:
            self._running.discard(task_id)
            self._listener.exited(task_id, TaskExitResult(code, self._now()))

    async def run(self, listener: ExecutorListener) -> None:
        self._listener = listener
        listener.inventory({})
        await asyncio.get_running_loop().create_future()

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        return held or tuple(
            HostPort(target=p.target, port=_FIRST_PORT + next(self._ports) % _PORT_COUNT, transport=p.transport)
            for p in assignment.version.ports
        )

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        self._running.add(assignment.id)
        return StartedProcess(next(self._pids), 1)

    async def find_shared_storage(self, assignment: Assignment) -> str:
        return ""

    async def reset(self, assignment: Assignment) -> None:
        """Do nothing; a simulated process leaves nothing behind."""

    async def name_image_volumes(self, assignment: Assignment) -> tuple[str, ...]:
        return ()

    def stop_signal(self, assignment: Assignment) -> int:
        return signal_number(assignment.version.task.container.stop_signal)

    async def signal(self, task_id: str, number: int) -> bool:
        was_running = task_id in self._running
        if number:
            self.exit(task_id, -number)
        return was_running

    def health_plan(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        return TaskHealthChecks()

    async def probe(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], check: HealthCheckConfig
    ) -> ProbeResult:
        return ProbeResult(True)

    def reattach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        """Do nothing; simulated tasks do not outlive their worker."""

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        """Do nothing; simulated tasks hold no resources."""

    async def remove(self, task_id: str) -> None:
        self._running.discard(task_id)

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Do nothing; simulated tasks leave no files."""


class MemoryJournal:
    """An in-memory journal for simulated workers."""

    def __init__(self) -> None:
        self.records: dict[str, TaskRecord] = {}

    def load(self) -> list[TaskRecord]:
        return list(self.records.values())

    def save(self, record: TaskRecord) -> None:
        self.records[record.assignment.id] = record

    def remove(self, task_id: str) -> None:
        self.records.pop(task_id, None)
