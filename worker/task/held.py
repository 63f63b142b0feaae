"""One task as the runner holds it: what it was told, how far it got, and what is known of its process."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from swarmpy.model.container import CheckResult, HealthState
from swarmpy.model.endpoints import PublishMode, TargetPort
from swarmpy.model.states import Runtime, TaskState, word
from swarmpy.model.task import TaskStatus
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.exit import Exit
from swarmpy.worker.task.journal import TaskRecord
from swarmpy.worker.task.state import Facts, Process
from swarmpy.worker.timers import Timer

KEPT_CHECKS: Final = 5


@dataclass(slots=True)
class HealthLog:
    """The last `KEPT_CHECKS` results of a task's health check, as in Docker; `failures` are the consecutive ones."""

    results: tuple[CheckResult, ...] = ()
    failures: int = 0
    health: HealthState = HealthState.STARTING

    def add(self, result: CheckResult) -> None:
        self.results = (*self.results, result)[-KEPT_CHECKS:]


@dataclass(slots=True)
class Held:
    """Mutable, owned by the runner alone. Times are monotonic seconds, None until they have happened."""

    assignment: Assignment
    status: TaskStatus  # as it was last reported
    boot_id: str
    data_addr: str = ""

    process: Process = Process.ABSENT
    start_time: int = 0  # of its process, in clock ticks: with the pid it names one process for ever
    ended: Exit | None = None

    removed: bool = False  # nobody assigns it any more: it goes once it has ended
    released: bool = False  # it has ended, and what it had of the node is given back
    has_ports: bool = True  # else its status still names host ports, but another task may have them by now
    acknowledged: bool = False  # the manager has stored its status

    healthy: bool = False  # a health check has passed, or there is none
    unhealthy: str = ""  # why it is not well, such as a failing check; a task of a service is ended for it
    health_log: HealthLog = field(default_factory=HealthLog)
    ready: bool = False
    not_ready_reason: str = ""
    closed_ports: tuple[TargetPort, ...] = ()  # no listener yet; only where readiness is inferred from ports
    was_discoverable: bool = False  # so there may be connections

    withdrawn_s: float | None = None
    quiet: bool = False  # nobody is connected to it directly any more, as far as its node sees
    signalled_s: float | None = None
    killed_s: float | None = None

    failures: int = 0  # of the next operation, in a row
    failing_since_s: float | None = None  # the next operation, or a part of it
    preparation: asyncio.Timeout | None = None  # the one that is under way
    retry_at_s: float = 0.0
    unsaved: bool = False  # the journal could not be written: it has an older status
    driving: bool = False  # an asyncio task takes its steps at this moment
    timer: Timer | None = None  # wakes it for its next step, where that is to wait
    monitors: tuple[asyncio.Task[None], ...] = ()  # ask how it is
    thawed: asyncio.Event | None = None  # the last time that it was frozen is over, if it ever was

    @property
    def id(self) -> str:
        return self.assignment.id

    @property
    def is_withdrawn(self) -> bool:
        """Whether the manager wants the task ended."""
        return self.removed or self.assignment.must_stop

    def interrupt(self) -> None:
        """End a preparation that is under way: nobody needs any more what it pulls or waits for."""
        if self.preparation is not None:
            self.preparation.reschedule(0.0)
            self.preparation = None

    def record(self) -> TaskRecord:
        """Return what the journal is to remember."""
        has_ended = self.status.state.is_stopped
        return TaskRecord(
            assignment=self.assignment,
            status=self.status,
            boot_id=self.boot_id,
            data_addr=self.data_addr,
            start_time=self.start_time,
            removed=self.removed,
            checks=self.health_log.results if has_ended else (),
            failed_checks=self.health_log.failures if has_ended else 0,
        )

    def facts(self, *, settled: int, busy: frozenset[str]) -> Facts:
        """Return what the next operation depends on.

        Args:
            settled: the endpoints revision that every data plane has applied.
            busy: withdrawn tasks that still have connections somewhere.
        """
        container = self.assignment.version.task.container
        withdrawn_s = self.withdrawn_s if self.withdrawn_s is not None else 0.0
        return Facts(
            state=self.status.state,
            desired=self.assignment.desired_state,
            process=self.process,
            removed=self.removed,
            acknowledged=self.acknowledged,
            released=self.released,
            healthy=self.healthy,
            # A container that a user started is only said to be unwell.
            failing=bool(self.unhealthy) and not self.assignment.local,
            drained=self._is_drained(settled, busy),
            drain_until_s=withdrawn_s + container.drain_timeout_s,
            signalled_s=self.signalled_s,
            killed_s=self.killed_s,
            grace_s=container.stop_grace_period_s,
            retry_at_s=self.retry_at_s,
        )

    @property
    def is_reached_directly(self) -> bool:
        """Whether its own node alone sees who is connected to it: by networks, or by ports that lead to a container.

        A process that listens on a port of the node by itself takes connections until it is told to stop.
        """
        version = self.assignment.version
        is_container = version.task.runtime is Runtime.CONTAINER
        return bool(self.assignment.networks) or (
            is_container and any(port.mode is PublishMode.HOST for port in version.ports)
        )

    def is_withdrawn_everywhere(self, settled: int, busy: frozenset[str]) -> bool:
        """Whether no data plane begins or has a connection to the task; the arguments are those of `facts`."""
        return settled >= self.assignment.withdrawn_at and self.id not in busy

    def _is_drained(self, settled: int, busy: frozenset[str]) -> bool:
        directly = self.is_reached_directly
        if not self.was_discoverable or not (self.status.host_ports or directly):
            return True
        return self.is_withdrawn_everywhere(settled, busy) and (self.quiet or not directly)


class Assignments(Mapping[str, Assignment]):
    """The cluster's tasks that are held, a view without a copy: it is asked for with each message of the manager."""

    def __init__(self, held: Mapping[str, Held]) -> None:
        self._held = held

    def __getitem__(self, task_id: str) -> Assignment:
        held = self._held[task_id]
        if held.removed or held.assignment.local:
            raise KeyError(task_id)
        return held.assignment

    def __iter__(self) -> Iterator[str]:
        return (i for i, h in self._held.items() if not (h.removed or h.assignment.local))

    def __len__(self) -> int:
        return sum(1 for _ in self)


def recovered(
    record: TaskRecord, *, boot_id: str, data_addr: str, now_s: float, runs: Collection[Runtime] = tuple(Runtime)
) -> Held:
    """Return a task as a former worker left it. Its process is unknown until the executor has told of it.

    A task of another boot has ended with it; its files are still there. One that listens where the node was is to end:
    nobody reaches it there, and it cannot be told otherwise. One of a kind that this node does not run any more (`runs`
    are those that it does) is given up, as nobody would tell of its end; what a user started waits for better times.
    """
    runtime = record.assignment.version.task.runtime
    held = Held(record.assignment, record.status, record.boot_id, record.data_addr, removed=record.removed)
    held.start_time = record.start_time
    held.health_log = HealthLog(record.checks, record.failed_checks)
    held.acknowledged = record.assignment.local
    held.ready, held.closed_ports = record.status.ready, record.status.closed_ports
    held.was_discoverable = held.ready or bool(held.closed_ports)
    held.healthy = record.status.state == TaskState.RUNNING
    if held.healthy:  # before that it says what the start waits for
        held.not_ready_reason = record.status.not_ready_reason
    if held.is_withdrawn:
        held.withdrawn_s = now_s
    if record.status.state.is_stopped:
        held.process = Process.EXITED
        held.has_ports = False
    elif record.boot_id != boot_id:
        held.process = Process.EXITED
        held.ended = Exit(None, record.status.at, problem="node rebooted")
    elif runtime not in runs and not record.assignment.local:
        held.process = Process.EXITED
        problem = f"exit status lost: this node runs no {word(runtime)} tasks any more"
        held.ended = Exit(None, record.status.at, problem=problem)
    else:
        held.process = Process.UNKNOWN
        moved = record.data_addr not in ("", data_addr) and not record.assignment.local
        if record.status.host_ports and moved:
            held.unhealthy = f"it listens at {record.data_addr}, and the node is at {data_addr} now"
            held.ready, held.not_ready_reason = False, held.unhealthy
    return held
