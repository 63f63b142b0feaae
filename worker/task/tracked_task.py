"""The task runner's in-memory state for one task: its assignment, status and process."""

from __future__ import annotations

import asyncio
import enum
import math
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace

import msgspec

from swarmpy.model import old_formats
from swarmpy.model.states import FileFate, Runtime, TaskState, enum_name
from swarmpy.model.workload.health_policy import UNCHECKED_TRAFFIC_AFTER_S, HealthDecision, MissingProgramDecision
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import UNHEALTHY_PREFIX, Reason
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.timers import Timer
from swarmpy.worker.executor.protocol import TaskExitResult
from swarmpy.worker.task.health import NOT_HEALTHY_PREFIX, HealthFailure, HealthLog, MissingProgram, TaskHealth
from swarmpy.worker.task.journal import PendingRestart, TaskRecord
from swarmpy.worker.task.outcome import Eviction
from swarmpy.worker.task.state import Process, TaskStepInputs


@dataclass(slots=True)
class FirstStartState:
    """A task's first start on a new or empty volume. `StartMonitor` writes it."""

    until: float = 0.0  # the Unix deadline; 0 if this is not a first start
    has_new_data: bool = False  # the volume is new, or the task has written to it
    half_initialized: tuple[str, ...] = ()
    unused_volumes: frozenset[str] = frozenset()  # its volumes that were new before it was prepared
    is_observed: bool = False
    until_s: float | None = None  # the deadline on the monotonic clock; unknown at first after a worker's restart

    def set_deadline(self, clock: Clock, until: float) -> None:
        self.until, self.until_s = until, clock.monotonic() + until - clock.now()

    def is_in_time(self, clock: Clock) -> bool:
        """Return whether the deadline is still ahead. A jump of the wall clock does not move it."""
        if self.until_s is None:
            self.set_deadline(clock, self.until)
        return bool(self.until and self.until_s is not None and clock.monotonic() < self.until_s)


class RestartPhase(enum.Enum):
    NONE = enum.auto()
    RESETTING = enum.auto()  # its executor still has the previous process
    STARTING = enum.auto()  # it has not been ready since


class UserRequest(enum.Enum):
    NONE = enum.auto()
    STOP = enum.auto()
    RESTART = enum.auto()  # overrides the restart policy


@dataclass(slots=True)
class RestartState:
    """A task's restart in place, and what a user has told its container to do. `TaskOperations` writes it."""

    phase: RestartPhase = RestartPhase.NONE
    request: UserRequest = UserRequest.NONE
    pending: PendingRestart | None = None
    exit_reported_s: float = 0.0  # when the exit behind `pending` was reported to the managers
    backoff_until_s: float = 0.0

    @property
    def is_in_progress(self) -> bool:
        return self.phase is not RestartPhase.NONE


@dataclass(slots=True)
class StopState:
    """The stop of a task's process. `TaskOperations` writes it."""

    failure: str = ""  # why the node stops it as unhealthy
    signalled_s: float | None = None
    killed_s: float | None = None


@dataclass(slots=True)
class TrackedTask:
    """Mutable state of one task, owned by the runner. Times are monotonic seconds, or None before the event."""

    assignment: Assignment
    status: TaskStatus  # as last reported
    boot_id: str
    data_addr: str = ""

    health: TaskHealth = field(default_factory=TaskHealth)
    first_start: FirstStartState = field(default_factory=FirstStartState)
    restart: RestartState = field(default_factory=RestartState)
    stop: StopState = field(default_factory=StopState)

    previous_final_status: int = 0  # the HTTP status at the end of an old task's redirects in the smoke test
    process: Process = Process.ABSENT
    ended: TaskExitResult | None = None
    eviction: Eviction | None = None
    oom_seen_s: float | None = None  # when an OOM kill was last noticed while it kept running

    withdrawn_s: float | None = None
    removed: bool = False  # no longer assigned; deleted once it has stopped
    released: bool = False  # stopped, and its node resources have been freed
    holds_files: bool = False  # it was released, but its container's files wait for the next task
    has_ports: bool = True  # if False, the host ports in its status may belong to another task
    acknowledged: bool = False  # the manager has stored its status
    was_discoverable: bool = False  # clients could find the task, so it may have connections

    failures: int = 0  # consecutive failures of the operation that is being retried
    failing_since_s: float | None = None  # when that operation, or part of it, began failing
    preparation: asyncio.Timeout | None = None  # cancel scope of the running preparation
    retry_at_s: float = 0.0
    unsaved: bool = False  # the last journal write failed, so the record is stale
    driving: bool = False  # an asyncio task is currently running its operations
    timer: Timer | None = None  # wakes it at the end of a WAIT step
    thawed: asyncio.Event | None = None  # set when its latest pause ends; None if never paused
    is_briefly_paused: bool = False  # paused by a backup or a commit, not by the user

    @property
    def id(self) -> str:
        return self.assignment.id

    @property
    def is_withdrawn(self) -> bool:
        """Whether the task was removed or its desired state requires it to stop."""
        return self.removed or self.assignment.must_stop

    @property
    def file_fate(self) -> FileFate:
        """The fate of the container's files. No task can take those of a task that the managers have deleted."""
        fate = self.assignment.file_fate
        return FileFate.RESCUE if self.removed and fate is FileFate.KEEP else fate

    @property
    def has_had_process(self) -> bool:
        """Whether the executor should list a running or exited process for the task. False during a restart."""
        is_running = self.status.state == TaskState.RUNNING and bool(self.status.pid or not self.restart.is_in_progress)
        return is_running or self.process is Process.RUNNING or self.restart.pending is not None

    @property
    def awaits_restart(self) -> bool:
        """Whether the task has exited, and neither the managers nor a user have ruled out its restart in place."""
        is_stopped_by_user = self.restart.request is UserRequest.STOP
        return self.restart.pending is not None and not (self.acknowledged or self.is_withdrawn or is_stopped_by_user)

    def is_in_first_start(self, clock: Clock) -> bool:
        """Return whether the task is still initializing a new volume.

        A failed health check must not count then, because killing the task would leave the data half initialized.
        """
        is_unfinished = not self.health.has_passed or self.status.is_initializing
        return self.first_start.has_new_data and is_unfinished and self.first_start.is_in_time(clock)

    def begin_next_run(self) -> None:
        """Forget what was known about the exited process, so that the state machine starts another."""
        self.process, self.ended, self.eviction, self.oom_seen_s = Process.ABSENT, None, None, None
        self.health, self.stop = TaskHealth(), StopState()
        self.first_start = replace(self.first_start, unused_volumes=frozenset(), is_observed=False)
        self.restart = RestartState(RestartPhase.RESETTING)

    def interrupt(self) -> None:
        """Cancel the running preparation, such as an image pull, if there is one."""
        if self.preparation is not None:
            self.preparation.reschedule(0.0)
            self.preparation = None

    def to_record(self) -> TaskRecord:
        """Return the task's journal record."""
        has_ended = self.status.state.is_stopped
        return TaskRecord(
            assignment=self.assignment,
            status=self.status,
            boot_id=self.boot_id,
            data_addr=self.data_addr,
            removed=self.removed,
            checks=self.health.log.results if has_ended else (),
            failed_checks=self.health.log.failures if has_ended else 0,
            first_start_until=self.first_start.until,
            has_new_data=self.first_start.has_new_data,
            is_interrupted=self.restart.request is UserRequest.STOP,
            is_restarting=self.restart.is_in_progress,
            pending_restart=self.restart.pending,
        )

    def step_inputs(self, *, drained: bool, restart_at_s: float | None = None) -> TaskStepInputs:
        """Return the state machine's inputs for this task."""
        container = self.assignment.version.task.container
        return TaskStepInputs(
            state=self.status.state,
            desired=self.assignment.desired_state,
            process=self.process,
            removed=self.removed,
            acknowledged=self.acknowledged,
            released=self.released and (not self.holds_files or self.file_fate is FileFate.KEEP),
            healthy=self.health.has_passed,
            failing=bool(self.stop.failure),
            drained=drained,
            drain_until_s=(self.withdrawn_s or 0.0) + container.drain_timeout_s,
            signalled_s=self.stop.signalled_s,
            killed_s=self.stop.killed_s,
            grace_s=container.stop_grace_period_s,
            retry_at_s=self.retry_at_s,
            briefly_paused=self.is_briefly_paused,
            restart_at_s=restart_at_s,
        )


class AssignmentsView(Mapping[str, Assignment]):
    """A read-only view of the service tasks' assignments. It avoids a copy for every message from the manager."""

    def __init__(self, tracked: Mapping[str, TrackedTask]) -> None:
        self._tasks = tracked

    def __getitem__(self, task_id: str) -> Assignment:
        tracked = self._tasks[task_id]
        if tracked.removed or tracked.assignment.local:
            raise KeyError(task_id)
        return tracked.assignment

    def __iter__(self) -> Iterator[str]:
        return (i for i, h in self._tasks.items() if not (h.removed or h.assignment.local))

    def __len__(self) -> int:
        return sum(1 for _ in self)


def recover_task(
    record: TaskRecord, *, boot_id: str, data_addr: str, now_s: float, runs: Collection[Runtime] = tuple(Runtime)
) -> TrackedTask:
    """Rebuild a task's state from its journal record. Its process is UNKNOWN until the executor reports it.

    A task from an earlier boot has exited, but its files remain. A task that listens on the node's previous address is
    marked unhealthy, because it is unreachable and cannot be rebound. A service task whose runtime is not in `runs` is
    treated as exited, because no executor would report its exit. A local task waits for its runtime to return.
    """
    runtime = record.assignment.version.task.runtime
    status = record.status
    if not status.reason:  # the record may be from an older release
        reason = old_formats.status_reason(status.error, status.not_ready_reason)
        status = msgspec.structs.replace(status, reason=reason.value)
    tracked = TrackedTask(record.assignment, status, record.boot_id, record.data_addr, removed=record.removed)
    tracked.acknowledged = record.assignment.local
    tracked.first_start = FirstStartState(record.first_start_until, record.has_new_data, status.half_initialized)
    tracked.restart.phase = RestartPhase.STARTING if record.is_restarting else RestartPhase.NONE
    tracked.restart.request = UserRequest.STOP if record.is_interrupted else UserRequest.NONE
    tracked.was_discoverable = status.is_discoverable
    tracked.withdrawn_s = now_s if tracked.is_withdrawn else None
    tracked.health = _recover_health(record, status, now_s)
    if record.status.state.is_stopped:
        tracked.process = Process.EXITED
        tracked.has_ports = False
    elif record.boot_id != boot_id:
        tracked.process = Process.EXITED
        tracked.ended = TaskExitResult.lost(record.status.at, "node rebooted")
    elif runtime not in runs and not record.assignment.local:
        tracked.process = Process.EXITED
        problem = f"exit status lost: this node no longer runs {enum_name(runtime)} tasks"
        tracked.ended = TaskExitResult.lost(record.status.at, problem)
    else:
        tracked.process, tracked.restart.pending = Process.UNKNOWN, record.pending_restart
        moved = record.data_addr not in ("", data_addr) and not record.assignment.local
        if record.status.host_ports and moved:
            tracked.stop.failure = f"it listens on {record.data_addr}, but the node's address is now {data_addr}"
            tracked.health = TaskHealth(not_ready_reason=tracked.stop.failure)
    return tracked


def _recover_health(record: TaskRecord, status: TaskStatus, now_s: float) -> TaskHealth:
    log = HealthLog(record.checks, record.failed_checks)
    health = TaskHealth(log, ready=status.ready, closed_ports=status.closed_ports)
    is_unproven = status.reason in (Reason.NOT_HEALTHY_YET, Reason.CHECK_PROGRAM_MISSING)
    health.has_passed = status.state == TaskState.RUNNING and not (record.is_restarting or is_unproven)
    if not (decision := HealthDecision(status.health_action, status.is_last_resort)).stops_task:
        health.failure = HealthFailure(status.not_ready_reason.removeprefix(UNHEALTHY_PREFIX), decision)
    elif status.reason == Reason.CHECK_PROGRAM_MISSING:
        overdue = MissingProgramDecision(is_overdue=True, is_last_resort=status.is_last_resort)
        health.missing = MissingProgram(status.message, -math.inf, overdue)
    elif is_unproven and status.is_last_resort and status.state == TaskState.RUNNING:
        problem = status.not_ready_reason.removeprefix(NOT_HEALTHY_PREFIX)
        serving = MissingProgramDecision(is_last_resort=True)
        health.missing = MissingProgram(problem, now_s - UNCHECKED_TRAFFIC_AFTER_S, serving)
    elif status.is_last_resort and status.ready:
        health.obstacle = status.message
    elif health.has_passed:  # before RUNNING, `not_ready_reason` describes a start delay
        health.not_ready_reason, health.reason = status.not_ready_reason, Reason.parse(status.reason)
    return health
