"""A scriptable executor for task runner tests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from swarmpy.model.networking.endpoints import HostPort
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.protocol import (
    ExecutorListener,
    ExistingTaskProcess,
    StartedProcess,
    TaskExitResult,
    signal_number,
)
from swarmpy.worker.health.checks import HealthCheckConfig, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult


class ScriptedExecutor:
    """Records calls in `calls`. `errors` maps a call's name to its next errors, and `found` is the inventory.

    `probes` maps a health check's path to its result or exception, and `ports` holds the tasks' host ports. `prepare`
    blocks while `pulled` is clear. With `is_gone`, `signal` reports that the process no longer exists.
    `unreported` holds the tasks that have a process although their start failed or is not in the inventory.
    """

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.errors: dict[str, list[Exception]] = {}
        self.found: dict[str, ExistingTaskProcess] = {}
        self.plan = TaskHealthChecks()
        self.probes: dict[str, ProbeResult | Exception] = {}
        self.listener: ExecutorListener | None = None
        self.shared_storage = ""
        self.exits_on_signal = True
        self.is_gone = False
        self.unreported: set[str] = set()
        self.swept: list[str] = []
        self.leftovers: tuple[str, ...] = ()
        self.ports: set[HostPort] = set()
        self.pulled = asyncio.Event()
        self.pulled.set()

    def exit(self, task_id: str, code: int | None, at: float = 1.0, **more: object) -> None:
        assert self.listener is not None, "the runner is running"
        self.listener.exited(task_id, TaskExitResult(code, at, **more))  # type: ignore[arg-type]  # untyped keyword arguments

    def report_inventory(self, found: Mapping[str, ExistingTaskProcess]) -> None:
        assert self.listener is not None, "the runner is running"
        self.listener.inventory(found)

    def _record_call(self, call: str, task_id: str) -> None:
        self.calls.append(f"{call} {task_id}")
        errors = self.errors.get(call)
        if errors:
            raise errors.pop(0)

    async def run(self, listener: ExecutorListener) -> None:
        self.listener = listener
        listener.inventory(self.found)
        await asyncio.get_running_loop().create_future()

    async def check_programs(self, task: object) -> None:
        """The node's programs are always usable."""

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        self._record_call("prepare", assignment.id)
        await self.pulled.wait()
        ports = held or tuple(HostPort(target=p.target, port=20000 + p.target) for p in assignment.version.ports)
        self.ports.update(ports)
        return ports

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        self._record_call("start", assignment.id)
        return StartedProcess(42, 1)

    async def find_shared_storage(self, assignment: Assignment) -> str:
        return self.shared_storage

    async def reset(self, assignment: Assignment) -> None:
        self._record_call("reset", assignment.id)

    async def name_image_volumes(self, assignment: Assignment) -> tuple[str, ...]:
        self._record_call("name the volumes of", assignment.id)
        return ()

    def stop_signal(self, assignment: Assignment) -> int:
        return signal_number(assignment.version.task.container.stop_signal)

    async def signal(self, task_id: str, number: int) -> bool:
        if number == 0:
            return task_id in self.unreported
        self._record_call(f"signal-{number}", task_id)
        if self.exits_on_signal:
            self.exit(task_id, -number)
        return not self.is_gone

    def health_plan(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        if self.errors.get("health-plan"):
            raise self.errors["health-plan"].pop(0)
        return self.plan

    async def probe(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], check: HealthCheckConfig
    ) -> ProbeResult:
        result = self.probes.get(check.path, ProbeResult(True))
        if isinstance(result, Exception):
            raise result
        return result

    def reattach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        self._record_call("reattach", assignment.id)
        self.ports.update(host_ports)

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        self._record_call("release", assignment.id)
        self.ports.difference_update(host_ports)

    async def remove(self, task_id: str) -> None:
        self._record_call("remove", task_id)

    async def sweep(self, is_held: Callable[[str], bool]) -> None:
        if self.errors.get("sweep"):
            raise self.errors["sweep"].pop(0)
        self.swept += [i for i in self.leftovers if not is_held(i)]
