"""The task runner's in-memory state for one task: its assignment, status and process."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec

from swarmpy import legacy_messages
from swarmpy.model.container import CheckResult, HealthState
from swarmpy.model.endpoints import HostPort, PublishMode, SmokeTest, TargetPort
from swarmpy.model.states import Runtime, TaskState, enum_name
from swarmpy.model.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.timers import Timer
from swarmpy.worker.executor.protocol import TaskExitResult
from swarmpy.worker.health.checks import HealthCheckConfig
from swarmpy.worker.task.journal import PendingRestart, TaskRecord
from swarmpy.worker.task.outcome import Eviction
from swarmpy.worker.task.state import Process, TaskStepInputs

MAX_CHECK_RESULTS: Final = 5


@dataclass(slots=True)
class HealthLog:
    """The last `MAX_CHECK_RESULTS` results of a task's health check, as in Docker.

    `failures` is the number of consecutive failed checks.
    """

    results: tuple[CheckResult, ...] = ()
    failures: int = 0
    health: HealthState = HealthState.STARTING

    def add(self, result: CheckResult) -> None:
        self.results = (*self.results, result)[-MAX_CHECK_RESULTS:]


@dataclass(slots=True)
class TrackedTask:
    """Mutable state of one task, owned by the runner. Times are monotonic seconds, or None before the event."""

    assignment: Assignment
    status: TaskStatus  # as last reported
    boot_id: str
    data_addr: str = ""

    process: Process = Process.ABSENT
    start_time: int = 0  # in clock ticks; with the PID, identifies the process uniquely
    ended: TaskExitResult | None = None
    eviction: Eviction | None = None
    oom_seen_s: float | None = None  # when an OOM kill was last noticed while it kept running

    removed: bool = False  # no longer assigned; deleted once it has stopped
    released: bool = False  # stopped, and its node resources have been freed
    has_ports: bool = True  # if False, the host ports in its status may belong to another task
    acknowledged: bool = False  # the manager has stored its status

    healthy: bool = False  # a health check has passed, or there is none
    unhealthy: str = ""  # why it is unhealthy; a service task is stopped for this
    health_log: HealthLog = field(default_factory=HealthLog)
    ready: bool = False
    not_ready_reason: str = ""
    reason: Reason = Reason.NONE  # the cause that `not_ready_reason` describes
    closed_ports: tuple[TargetPort, ...] = ()  # no listener yet
    other_listeners: str = ""  # where the program listens instead of on `closed_ports`
    may_still_open: bool = False  # its image exposes one of `closed_ports`
    smoke_test: tuple[SmokeTest, HostPort] | None = None  # the test and its port; None once it has passed
    awaits_smoke_test: bool = False  # not ready until the smoke test passes, even if its own checks pass
    smoke_test_failure: str = ""
    has_checks: bool = False  # readiness depends on the task's own checks, not on its open ports
    port_check: HealthCheckConfig | None = None  # the port probe that starts once its own checks have passed
    was_discoverable: bool = False  # clients could find the task, so it may have connections

    unused_volumes: frozenset[str] = frozenset()  # its volumes that were new before it was prepared
    first_start_until: float = 0.0  # Unix deadline of its first start on a new or empty volume; otherwise 0
    has_new_data: bool = False  # the volume of its first start is new, or the task has written to it
    half_initialized: tuple[str, ...] = ()
    is_observed: bool = False  # the start monitor is watching it
    is_interrupted: bool = False  # a user has told its container to stop

    pending_restart: PendingRestart | None = None
    exit_reported_s: float = 0.0  # when the exit behind `pending_restart` was reported to the managers
    backoff_until_s: float = 0.0
    is_restart_requested: bool = False  # a user asked for a restart, which overrides the restart policy
    is_restarting: bool = False  # it was restarted in place, and has not been ready since
    needs_reset: bool = False  # its executor still has the previous process

    withdrawn_s: float | None = None
    quiet: bool = False  # its node sees no more direct connections to it
    signalled_s: float | None = None
    killed_s: float | None = None

    failures: int = 0  # consecutive failures of the operation that is being retried
    failing_since_s: float | None = None  # when that operation, or part of it, began failing
    preparation: asyncio.Timeout | None = None  # cancel scope of the running preparation
    retry_at_s: float = 0.0
    unsaved: bool = False  # the last journal write failed, so the record is stale
    driving: bool = False  # an asyncio task is currently running its operations
    timer: Timer | None = None  # wakes it at the end of a WAIT step
    monitors: tuple[asyncio.Task[None], ...] = ()  # health and readiness monitors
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
    def has_had_process(self) -> bool:
        """Whether the executor should list a running or exited process for the task. False during a restart."""
        is_running = self.status.state == TaskState.RUNNING and bool(self.status.pid or not self.is_restarting)
        return is_running or self.process is Process.RUNNING or self.pending_restart is not None

    @property
    def awaits_restart(self) -> bool:
        """Whether the task has exited, and neither the managers nor a user have ruled out its restart in place."""
        is_stopped_by_user = self.is_interrupted and not self.is_restart_requested
        return self.pending_restart is not None and not (self.acknowledged or self.is_withdrawn or is_stopped_by_user)

    def is_in_first_start(self, now: float) -> bool:
        """Return whether the task is still initializing a new volume.

        A failed health check must not count then, because killing the task would leave the data half initialized.
        """
        is_unfinished = not self.healthy or self.status.is_initializing
        return self.has_new_data and is_unfinished and now < self.first_start_until

    def begin_next_run(self) -> None:
        """Forget what was known about the exited process, so that the state machine starts another."""
        self.process, self.start_time = Process.ABSENT, 0
        self.ended = self.eviction = self.oom_seen_s = self.signalled_s = self.killed_s = self.pending_restart = None
        self.healthy = self.ready = self.is_observed = self.is_interrupted = self.is_restart_requested = False
        self.unhealthy = self.not_ready_reason = self.other_listeners = self.smoke_test_failure = ""
        self.reason, self.closed_ports, self.health_log = Reason.NONE, (), HealthLog()
        self.unused_volumes = frozenset()
        self.is_restarting = self.needs_reset = True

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
            start_time=self.start_time,
            removed=self.removed,
            checks=self.health_log.results if has_ended else (),
            failed_checks=self.health_log.failures if has_ended else 0,
            first_start_until=self.first_start_until,
            has_new_data=self.has_new_data,
            is_interrupted=self.is_interrupted and not self.is_restart_requested,
            is_restarting=self.is_restarting,
            pending_restart=self.pending_restart,
        )

    def step_inputs(self, *, settled: int, busy: frozenset[str], restart_at_s: float | None = None) -> TaskStepInputs:
        """Return the state machine's inputs for this task.

        Args:
            settled: the endpoints revision that every data plane has applied.
            busy: withdrawn tasks that still have connections on some node.
            restart_at_s: when its pending restart is due.
        """
        container = self.assignment.version.task.container
        withdrawn_s = self.withdrawn_s if self.withdrawn_s is not None else 0.0
        return TaskStepInputs(
            state=self.status.state,
            desired=self.assignment.desired_state,
            process=self.process,
            removed=self.removed,
            acknowledged=self.acknowledged,
            released=self.released,
            healthy=self.healthy,
            # An unhealthy standalone container is only reported, not stopped.
            failing=bool(self.unhealthy) and not self.assignment.local,
            drained=self._is_drained(settled, busy),
            drain_until_s=withdrawn_s + container.drain_timeout_s,
            signalled_s=self.signalled_s,
            killed_s=self.killed_s,
            grace_s=container.stop_grace_period_s,
            retry_at_s=self.retry_at_s,
            briefly_paused=self.is_briefly_paused,
            restart_at_s=restart_at_s,
        )

    @property
    def is_reached_directly(self) -> bool:
        """Whether clients bypass the data plane, through a network or a container's host-mode port.

        Only the task's own node can see such connections. A process that binds a host port itself is excluded, because
        it accepts connections until it gets its stop signal.
        """
        version = self.assignment.version
        is_container = version.task.runtime is Runtime.CONTAINER
        return bool(self.assignment.networks) or (
            is_container and any(port.mode is PublishMode.HOST for port in version.ports)
        )

    def is_withdrawn_everywhere(self, settled: int, busy: frozenset[str]) -> bool:
        """Return whether no node's load balancer routes to the task or has a connection to it.

        `settled` is the revision of the service endpoints that every node has applied. `busy` holds the IDs of the
        stopping tasks that still have connections.
        """
        return settled >= self.assignment.withdrawn_at and self.id not in busy

    def _is_drained(self, settled: int, busy: frozenset[str]) -> bool:
        directly = self.is_reached_directly
        if not self.was_discoverable or not (self.status.host_ports or directly):
            return True
        return self.is_withdrawn_everywhere(settled, busy) and (self.quiet or not directly)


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
        reason = legacy_messages.status_reason(status.error, status.not_ready_reason)
        status = msgspec.structs.replace(status, reason=reason.value)
    tracked = TrackedTask(record.assignment, status, record.boot_id, record.data_addr, removed=record.removed)
    tracked.start_time = record.start_time
    tracked.first_start_until, tracked.has_new_data = record.first_start_until, record.has_new_data
    tracked.half_initialized = status.half_initialized
    tracked.health_log = HealthLog(record.checks, record.failed_checks)
    tracked.acknowledged = record.assignment.local
    tracked.ready, tracked.closed_ports = record.status.ready, record.status.closed_ports
    tracked.was_discoverable = tracked.ready or bool(tracked.closed_ports)
    tracked.is_interrupted, tracked.is_restarting = record.is_interrupted, record.is_restarting
    tracked.healthy = record.status.state == TaskState.RUNNING and not record.is_restarting
    if tracked.healthy:  # before RUNNING, `not_ready_reason` describes a start delay
        tracked.not_ready_reason, tracked.reason = status.not_ready_reason, Reason.parse(status.reason)
    if tracked.is_withdrawn:
        tracked.withdrawn_s = now_s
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
        tracked.process, tracked.pending_restart = Process.UNKNOWN, record.pending_restart
        moved = record.data_addr not in ("", data_addr) and not record.assignment.local
        if record.status.host_ports and moved:
            tracked.unhealthy = f"it listens on {record.data_addr}, but the node's address is now {data_addr}"
            tracked.ready, tracked.not_ready_reason, tracked.reason = False, tracked.unhealthy, Reason.NONE
    return tracked
