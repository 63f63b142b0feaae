"""A simulated node whose tasks have health checks. The real `HealthMonitor` runs them, and decides what follows."""

from __future__ import annotations

import asyncio
from typing import Protocol

from msgspec.structs import replace

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.model.states import TaskState
from swarmpy.reasons import UNHEALTHY_PREFIX, Reason
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.health.checks import HealthCheckConfig, TaskHealthChecks, build_health_plan
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.session.messages import batch_from_proto
from swarmpy.worker.task import state
from swarmpy.worker.task.health_monitor import HealthMonitor
from swarmpy.worker.task.manager_contact import ManagerContact
from swarmpy.worker.task.operations import TaskOperations
from swarmpy.worker.task.tracked_task import TrackedTask
from tests.sim.production.worker import Observer, Process, Worker

HEALTH_COMMAND, READINESS_COMMAND, PRIMARY_COMMAND = ("health",), ("readiness",), ("primary",)


class CheckObserver(Observer, Protocol):
    def result_of(self, process: Process) -> ProbeResult:
        """Return what a task's health check finds now."""

    def result_of_other(self, process: Process, command: tuple[str, ...]) -> ProbeResult:
        """Return what a task's readiness or primary check finds now."""

    def exits(self, process: Process) -> bool:
        """Return whether a task's program fails now."""

    def interrupting(self, process: Process, *, is_by_check: bool) -> None:
        """Called before a node stops a program, for its check or on the manager's order."""


class CheckedWorker(Worker):
    """It also stands in for the monitor's `TaskOperations` and executor. Start `run_monitors` before any task."""

    STARTED_STATE = TaskState.STARTING
    _observer: CheckObserver

    def __init__(self, name: str, clock: Clock, observer: CheckObserver) -> None:
        super().__init__(name, clock, observer)
        self._contact = ManagerContact(clock)
        self._contact.follow_revision(lambda: self.endpoints.revision)
        self._monitor = HealthMonitor(self, clock, self._advance, lambda *_: None, self._contact)
        self._tracked: dict[str, TrackedTask] = {}

    @property
    def live(self) -> list[Process]:
        """The tasks whose programs run, whether or not they have passed their checks."""
        return [self.processes[task_id] for task_id in self._tracked]

    async def run_monitors(self) -> None:
        async with asyncio.TaskGroup() as self._monitor.group:
            await asyncio.Event().wait()

    def tick(self) -> None:
        if self.has_session:
            self._contact.record_session(2.0)
        else:
            self._contact.record_loss()
        super().tick()
        for process in filter(self._observer.exits, self.live):
            self.crash(process)

    def _run(self, process: Process, now_s: float) -> None:
        """Do nothing, since the checks decide when a task is ready."""

    def _follow(self, process: Process, task: pb.AssignedTask) -> None:
        if process.status.state is TaskState.NEW:
            process.status = replace(process.status, missed_deadlines=task.health.missed_deadlines)
        super()._follow(process, task)
        if process.id in self._tracked:
            self._tracked[process.id].assignment = self._assignment(process)
        elif process.status.state is TaskState.STARTING:
            self._watch(process)

    def _restart_in_place(self, process: Process) -> None:
        missed_deadlines = process.status.missed_deadlines
        super()._restart_in_place(process)
        self._set_status(process, missed_deadlines=missed_deadlines)
        self._watch(process)

    def _stop(self, process: Process) -> None:
        if process.id in self._tracked:
            self._observer.interrupting(process, is_by_check=False)
        super()._stop(process)

    def _set_status(self, process: Process, **fields) -> None:
        has_ended = fields.get("state", TaskState.NEW).is_stopped
        super()._set_status(process, **fields | ({"is_last_resort": False} if has_ended else {}))
        if tracked := self._tracked.get(process.id):
            tracked.status = process.status
            if has_ended:
                tracked.process = state.Process.EXITED
                self._monitor.stop_watching(self._tracked.pop(process.id))

    def _assignment(self, process: Process) -> Assignment:
        (row,) = batch_from_proto(pb.Assignments(tasks=[self._assignments[process.id]])).tasks
        return Assignment(
            row.id, row.service_id, row.slot, process.version, health=row.health, check_context=row.check_context
        )

    def _watch(self, process: Process) -> None:
        tracked = TrackedTask(self._assignment(process), process.status, "", process=state.Process.RUNNING)
        self._tracked[process.id] = tracked
        self._monitor.watch(tracked)

    def _advance(self, tracked: TrackedTask) -> None:
        """Do what the task's state machine would do after a check."""
        process = self.processes[tracked.id]
        if failure := tracked.stop.failure:
            self._observer.interrupting(process, is_by_check=True)
            outcome = {"exit_code": 137, "error": UNHEALTHY_PREFIX + failure, "reason": Reason.UNHEALTHY.value}
            self._exit(process, state=TaskState.FAILED, **outcome)
        elif tracked.health.has_passed:
            self.publish_running(tracked)

    def publish(self, tracked: TrackedTask, *, save: bool = True, **changes) -> None:
        changes = {name: value for name, value in changes.items() if getattr(tracked.status, name) != value}
        if changes:
            self._set_status(self.processes[tracked.id], **changes)

    publish_running, stop_as_unhealthy = TaskOperations.publish_running, TaskOperations.stop_as_unhealthy

    async def find_restart_obstacle(self, tracked: TrackedTask) -> str:
        return ""

    async def report_kept_files(self, tracked: TrackedTask) -> None:
        """Report nothing, since these programs write no files in their containers."""

    def required_executor(self, tracked: TrackedTask) -> CheckedWorker:
        return self

    def health_plan(self, task: Assignment, host_ports: object) -> TaskHealthChecks:
        return build_health_plan(task.version.task.container, ())

    async def probe(self, task: Assignment, host_ports: object, check: HealthCheckConfig) -> ProbeResult:
        process = self.processes[task.id]
        if check.argv in (READINESS_COMMAND, PRIMARY_COMMAND):
            return self._observer.result_of_other(process, check.argv)
        result = self._observer.result_of(process) if check.argv == HEALTH_COMMAND else ProbeResult(True)
        if result.missing_program:  # only then does it matter that the program listens
            self.publish(self._tracked[task.id], has_listened=True)
        return result
