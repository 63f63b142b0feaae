"""The operations of the task state machine. Each leaves the task and its journal record in a resumable state."""

from __future__ import annotations

import asyncio
import dataclasses
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, not_supported
from swarmpy.model.networking.endpoints import HostPort, PortHistory, Transport
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import FileFate, HealthAction, KeptFiles, RestartCondition, Runtime, TaskState, enum_name
from swarmpy.model.workload.local_restart import plan_local_restart
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.plan import has_own_network
from swarmpy.worker.executor.protocol import Executor, MissingImageVolumesError, TaskExitResult
from swarmpy.worker.health.smoke_test import follow_redirects, smoke_test_request, status_of
from swarmpy.worker.task.error_boundary import error_boundary
from swarmpy.worker.task.file_handover import FileHandover
from swarmpy.worker.task.journal import Journal, PendingRestart
from swarmpy.worker.task.named_resources import NamedResourceAllocator
from swarmpy.worker.task.outcome import TaskOutcome, outcome_from_error, outcome_from_exit
from swarmpy.worker.task.reports import TaskStatusOutbox
from swarmpy.worker.task.state import Process, TaskOperationKind
from swarmpy.worker.task.tracked_task import RestartPhase, TrackedTask, UserRequest

if TYPE_CHECKING:
    from swarmpy.worker.task.start_monitor import StartMonitor

RETRY_TIMEOUT_S: Final = 30.0
"""How long a node retries preparing or starting a task before it gives up."""
OOM_BLAME_S: Final = 10.0
"""If a task fails within this time after one of its processes was OOM-killed, the kill is reported as the cause."""

_NAMING_ATTEMPTS: Final = 15
_CLEANUP_OPERATIONS: Final = frozenset(
    {TaskOperationKind.SIGNAL, TaskOperationKind.KILL, TaskOperationKind.RELEASE, TaskOperationKind.REMOVE}
)
_WRITING_OPERATIONS: Final = frozenset(
    {TaskOperationKind.PREPARE, TaskOperationKind.START, TaskOperationKind.RELEASE, TaskOperationKind.REMOVE}
)
_log = structlog.get_logger()

ServiceListener = Callable[[Assignment, TaskStatus, TaskStatus | None], None]
KeepLog = Callable[[Assignment, TaskStatus], Awaitable[None]]
GuardPorts = Callable[[Assignment, TaskStatus], Awaitable[None]]
WaitForDisk = Callable[[], Awaitable[SwarmError | None]]


class TaskOperations:
    """Performs the operations chosen by `swarmpy.worker.task.state`, each on a single task."""

    def __init__(
        self,
        executors: Mapping[Runtime, Executor],
        journal: Journal,
        reports: TaskStatusOutbox,
        clock: Clock,
        on_local: Callable[[str, TaskStatus], None],
        on_service: ServiceListener,
        restart_obstacle: Callable[[TrackedTask], str],
        files: FileHandover,
        keep_log: KeepLog | None = None,
        starts: StartMonitor | None = None,
        wait_for_disk: WaitForDisk | None = None,
        guard_ports: GuardPorts | None = None,
    ) -> None:
        """
        Args:
            on_local: called with a local task's status whenever it changes.
            on_service: called with the previous and the new status of a service task.
            restart_obstacle: returns why a task cannot be restarted in place, whatever its policy; usually empty.
            wait_for_disk: raises a retryable error while the disk stalls, and returns an error if it refuses writes.
            guard_ports: closes a service task's ports to the sources that may not use them, before the task starts.
        """
        self._restart_obstacle = restart_obstacle
        self._executors = executors
        self._journal = journal
        self._reports = reports
        self._clock = clock
        self._on_local = on_local
        self._on_service = on_service
        self._files = files
        self._keep_log = keep_log
        self._starts = starts
        self._wait_for_disk = wait_for_disk
        self._guard_ports = guard_ports
        self._methods = {
            TaskOperationKind.ACCEPT: self._accept,
            TaskOperationKind.PREPARE: self._prepare,
            TaskOperationKind.START: self._start,
            TaskOperationKind.RUN: self._run,
            TaskOperationKind.SIGNAL: self._signal,
            TaskOperationKind.KILL: self._kill,
            TaskOperationKind.FINISH: self._finish,
            TaskOperationKind.RESTART: self._restart,
            TaskOperationKind.RELEASE: self._release,
            TaskOperationKind.REMOVE: self._remove,
        }
        self.resources = NamedResourceAllocator()
        self.ended: Counter[TaskState] = Counter()
        self.started = 0

    async def perform(self, operation: TaskOperationKind, tracked: TrackedTask) -> None:
        """Perform one operation on a task.

        Raises:
            SwarmError: the operation failed. Pass the error to `handle_failure`.
        """
        with error_boundary(f"{operation.name.lower()} task {tracked.id}"):
            if operation in _WRITING_OPERATIONS and self._wait_for_disk is not None:
                refusal = await self._wait_for_disk()
                # A cleanup still frees what it can, and a start whose outcome is unknown must be seen through.
                if refusal is not None and tracked.status.state < TaskState.STARTING:
                    raise refusal
                if tracked.is_withdrawn and operation not in _CLEANUP_OPERATIONS:
                    return
            await self._methods[operation](tracked)
        tracked.failing_since_s = None

    def executor(self, tracked: TrackedTask) -> Executor | None:
        """Return the task's executor, or None if this node does not support its runtime."""
        return self._executors.get(tracked.assignment.version.task.runtime)

    def required_executor(self, tracked: TrackedTask) -> Executor:
        """Return the executor of a task that has been prepared."""
        return self._executors[tracked.assignment.version.task.runtime]

    def reattach(self, tracked: TrackedTask) -> None:
        """Reattach to a task that a previous worker process prepared."""
        self.resources.record(tracked.assignment)
        executor = self.executor(tracked)
        if executor is not None:
            executor.reattach(tracked.assignment, tracked.status.host_ports)

    def publish(self, tracked: TrackedTask, *, save: bool = True, **changes: Any) -> None:
        """Update the task's status, report it if it changed, and save it to the journal.

        The status timestamp is updated only when the state or the PID changes.

        Raises:
            SwarmError: the journal cannot be written. The status is still updated and reported.
        """
        before = tracked.status
        after = msgspec.structs.replace(before, **changes).in_short()
        if (after.state, after.pid) != (before.state, before.pid):
            after = msgspec.structs.replace(after, at=self._clock.now())
        if after != before:
            tracked.status = after
            self._notify(tracked, before)
        if save:
            self.save(tracked)

    def _enter(self, tracked: TrackedTask, state: TaskState, message: str) -> None:
        """Report a transient state without saving it. On a retry, the message that explains the delay is kept."""
        if tracked.status.state < state:
            self.publish(tracked, save=False, state=state, message=message)

    def _notify(self, tracked: TrackedTask, before: TaskStatus) -> None:
        tracked.acknowledged = tracked.assignment.local  # local tasks need no acknowledgement
        if tracked.assignment.local:
            self._on_local(tracked.id, tracked.status)
        else:
            self._reports.put(tracked.id, tracked.status, desired=tracked.assignment.desired_state)
            self._on_service(tracked.assignment, before, tracked.status)

    def save(self, tracked: TrackedTask) -> None:
        """Write the task's journal record. From STARTING on, a write failure is logged and retried later.

        A stale record is enough to reattach to the task, because the task host (the tasks' parent process) also tracks
        running processes.
        """
        try:
            self._journal.save(tracked.to_record())
            tracked.unsaved = False
        except SwarmError as error:
            tracked.unsaved = True
            if tracked.status.state < TaskState.STARTING:
                raise
            _log.warning("task_record_write_failed", task=tracked.id, error=error.message)

    def handle_failure(self, operation: TaskOperationKind, tracked: TrackedTask, error: SwarmError) -> bool:
        """Handle a failed operation. Return True to retry it; otherwise put the task in a final state."""
        is_nodes_fault = error.reason is Reason.PROGRAM_FAULT
        if operation in _CLEANUP_OPERATIONS or error.retryable or (is_nodes_fault and tracked.assignment.local):
            # Log a retryable error only on the second failure. The first is common: a new worker is not yet connected
            # to the task host.
            if tracked.failures == int(error.retryable):
                _log.warning("task_operation_failed", task=tracked.id, operation=operation.name, error=error.message)
            if operation in _CLEANUP_OPERATIONS:
                return True
            self._report_delay(tracked, error.message, error.reason)
            if not self._should_give_up(operation, tracked):
                return True
        # If this node has failed to restart an exited task, treat that as another exit, so that it tries again.
        if operation is TaskOperationKind.START and tracked.restart.is_in_progress:
            tracked.process, tracked.failing_since_s = Process.EXITED, None
            tracked.ended = TaskExitResult(None, self._clock.now(), problem=error.message)
            return False
        tracked.process = Process.ABSENT
        # Missing volume data counts as a temporary error, because the replacement task waits for that data.
        may_pass = error.retryable or error.reason is Reason.DATA_MISSING
        gave_up = is_nodes_fault or (may_pass and operation is TaskOperationKind.PREPARE)
        self._set_final_state(tracked, outcome_from_error(error, tracked.status.state), gave_up=gave_up)
        return False

    def delayed(self, tracked: TrackedTask, message: str) -> None:
        """Record that part of a running preparation is being retried. An empty `message` means it has recovered."""
        if tracked.preparation is None:
            return
        if message:
            self._report_delay(tracked, message, Reason.NONE)
        elif tracked.failing_since_s is not None:
            tracked.failing_since_s = None
            self.publish(tracked, save=False, message="preparing", not_ready_reason="", reason="")

    def interrupt_if_late(self, tracked: TrackedTask) -> None:
        """Cancel a preparation that has been failing for `RETRY_TIMEOUT_S`.

        Otherwise it could wait for an hour, because a pull honors the delay that a rate-limiting registry asks for.
        """
        if self._should_give_up(TaskOperationKind.PREPARE, tracked):
            tracked.interrupt()

    def _report_delay(self, tracked: TrackedTask, message: str, reason: Reason) -> None:
        if tracked.failing_since_s is None:
            tracked.failing_since_s = self._clock.monotonic()
        self.publish(tracked, save=False, message="trying again", not_ready_reason=message, reason=reason.value)

    def _should_give_up(self, operation: TaskOperationKind, tracked: TrackedTask) -> bool:
        """Return whether to stop retrying, so that the task can be rescheduled, possibly on another node.

        Standalone containers are always retried, because a user is waiting for them on this node. So is the start of a
        plain process, which may already be running. A service container's start can be abandoned, because the cleanup
        stops the container.
        """
        is_container = tracked.assignment.version.task.runtime is Runtime.CONTAINER
        can_reschedule = operation is TaskOperationKind.PREPARE or (
            operation is TaskOperationKind.START and is_container
        )
        since_s = tracked.failing_since_s
        timed_out = since_s is not None and self._clock.monotonic() >= since_s + RETRY_TIMEOUT_S
        # Keep waiting if another task holds the port, since it may be slow to stop. Also keep waiting if one of the
        # node's own programs is faulty, since containerd may have left the start unfinished.
        must_wait = tracked.status.reason in (Reason.HELD_BY_OTHER_TASK, Reason.PROGRAM_FAULT)
        return can_reschedule and not tracked.assignment.local and timed_out and not must_wait

    async def _accept(self, tracked: TrackedTask) -> None:
        # No need to save before READY: after a restart, the next assignment recreates this state.
        self.publish(tracked, save=False, state=TaskState.ACCEPTED, message="accepted")

    async def _prepare(self, tracked: TrackedTask) -> None:
        self._enter(tracked, TaskState.PREPARING, "preparing")
        executor = self.executor(tracked)
        if executor is None:
            raise not_supported(f"a {enum_name(tracked.assignment.version.task.runtime)} task on this node")
        if self._starts is not None:
            await self._starts.before_prepare(tracked)
            if tracked.is_withdrawn:
                return
        tracked.assignment = self.resources.allocate(tracked.assignment)
        if earlier := self._files.restarted_by(tracked):
            await self.report_kept_files(earlier)
        wanted, assignment = self._files.for_preparation(tracked), tracked.assignment
        tracked.preparation = scope = asyncio.timeout(None)
        try:
            async with scope:
                ports = await executor.prepare(wanted, tracked.status.host_ports)
        except MissingImageVolumesError as error:
            if tracked.assignment is assignment:  # a newer assignment may already have the volumes' names
                self._await_image_volumes(tracked, error)
            return
        except TimeoutError:
            if not scope.expired():
                raise
            if tracked.is_withdrawn:
                return
            raise SwarmError(Code.UNAVAILABLE, tracked.status.not_ready_reason) from None
        finally:
            tracked.preparation = None
        tracked.status = msgspec.structs.replace(tracked.status, host_ports=ports)  # so that cleanup frees the ports
        executor.health_plan(tracked.assignment, ports)  # reject a malformed check before starting
        await self._probe_previous_version(tracked, executor)
        self.publish(
            tracked, state=TaskState.READY, message="prepared", not_ready_reason="", reason="", image_volumes=()
        )

    async def _probe_previous_version(self, tracked: TrackedTask, executor: Executor) -> None:
        """Send the smoke test to a task of the previous version, and record the HTTP status.

        Even in a stop-first update, the old task runs until the new task is prepared.
        """
        if (test := tracked.assignment.smoke_test) is not None and test.reference_port:
            port = HostPort(test.port, test.reference_port, address=test.reference_address)
            request, send = smoke_test_request(test, port), partial(executor.probe, tracked.assignment, ())
            result = await send(request)
            tracked.previous_final_status = status_of(await follow_redirects(test, request, result, send))
            tracked.status = msgspec.structs.replace(tracked.status, previous_http_status=status_of(result))

    def _await_image_volumes(self, tracked: TrackedTask, error: MissingImageVolumesError) -> None:
        """Report the paths that need a named volume, and wait for the next assignment.

        If that assignment does not name the volumes either, the error is raised and retried as usual.
        """
        if tracked.status.image_volumes == error.paths:
            raise error
        self.publish(tracked, save=False, image_volumes=error.paths)
        tracked.retry_at_s = self._clock.monotonic() + RETRY_TIMEOUT_S

    async def name_image_volumes(self, tracked: TrackedTask) -> None:
        """Turn a running task's anonymous volumes into named ones, so that their data outlives the task.

        This is needed, for example, after an upgrade of swarmpy.
        """
        executor, has_failed = self.executor(tracked), False

        async def attempt() -> None:
            nonlocal has_failed
            if has_failed and tracked.status.state.is_stopped:
                return
            try:
                with error_boundary(f"name the volumes of task {tracked.id}"):
                    paths = await executor.name_image_volumes(tracked.assignment) if executor is not None else ()
            except SwarmError as error:
                _log.warning("image_volume_not_named", task=tracked.id, error=error.message)
                has_failed = True
                raise
            if not tracked.status.state.is_stopped:
                self.publish(tracked, save=False, image_volumes=paths)

        with suppress(SwarmError):  # if all attempts fail, releasing the task tries once more
            await retry(attempt, self._clock, delay_s=RETRY_TIMEOUT_S / _NAMING_ATTEMPTS, attempts=_NAMING_ATTEMPTS)

    async def _start(self, tracked: TrackedTask) -> None:
        if tracked.status.state is TaskState.READY and (earlier := self._files.restarted_by(tracked)):
            await self.report_kept_files(earlier)
            await self._files.check_overlap(earlier)
        self._enter(tracked, TaskState.STARTING, "starting")
        executor = self.required_executor(tracked)
        if tracked.restart.phase is RestartPhase.RESETTING:
            await executor.reset(tracked.assignment)
            await self._files.clear(tracked.assignment)
            tracked.restart.phase, tracked.process, tracked.ended = RestartPhase.STARTING, Process.ABSENT, None
        if self._starts is not None and await self._starts.before_start(tracked):
            self.publish(tracked, half_initialized=tracked.first_start.half_initialized)
        self.publish(tracked, save=False, kept_files=await self._files.before_start(tracked))
        if self._guard_ports is not None and not tracked.assignment.local:
            await self._guard_ports(tracked.assignment, tracked.status)
        started = await executor.start(tracked.assignment, tracked.status.host_ports)
        self.started += 1
        if tracked.restart.request is UserRequest.RESTART:  # requested during this start, which satisfies it
            tracked.restart.request = UserRequest.NONE
        if tracked.process is not Process.EXITED:
            tracked.process = Process.RUNNING
        plan = executor.health_plan(tracked.assignment, tracked.status.host_ports)
        # A task without a health check becomes RUNNING in the next step, which saves the PID.
        self.publish(
            tracked,
            save=plan.health is not None,
            pid=started.pid,
            message="started",
            not_ready_reason="",
            reason="",
            hidden_files=started.hidden_files,
        )

    async def _run(self, tracked: TrackedTask) -> None:
        self.publish_running(tracked)

    def publish_running(self, tracked: TrackedTask) -> None:
        """Report the task as RUNNING with its current readiness, if that has changed."""
        status, found = tracked.status, tracked.health.readiness(tracked.status.http_status)
        if status == msgspec.structs.replace(status, state=TaskState.RUNNING, **found._asdict()):
            return
        if found.ready:
            tracked.restart.phase = RestartPhase.NONE
            since = status.ready_since if status.ready else self._clock.now()
        else:  # an unhealthy task that keeps running is still evidence that its version has worked
            since = status.ready_since if tracked.health.is_tolerated else 0.0
        self.publish(tracked, state=TaskState.RUNNING, ready_since=since, **found._asdict())
        tracked.was_discoverable |= tracked.status.is_discoverable

    async def _signal(self, tracked: TrackedTask) -> None:
        delivered = await self._send_signal(tracked, self.required_executor(tracked).stop_signal(tracked.assignment))
        if delivered or tracked.is_withdrawn:
            tracked.stop.signalled_s = self._clock.monotonic()
        else:
            tracked.stop.failure = ""  # the check failed because the process exited; its exit event follows
            self.publish(tracked, health_action=HealthAction.FAIL)

    async def _kill(self, tracked: TrackedTask) -> None:
        await self._send_signal(tracked, signal.SIGKILL)
        tracked.stop.killed_s = self._clock.monotonic()

    def stop_as_unhealthy(self, tracked: TrackedTask, failure: str) -> None:
        """Have the state machine stop a task without waiting for its connections, and report it as failed."""
        tracked.stop.failure = failure

    def extend_grace_period(self, tracked: TrackedTask, paused_s: float) -> None:
        """Give a stopping task back the time since `paused_s`, during which it was frozen."""
        if tracked.stop.signalled_s is not None:
            tracked.stop.signalled_s += self._clock.monotonic() - max(paused_s, tracked.stop.signalled_s)

    def record_request(self, tracked: TrackedTask, request: UserRequest) -> None:
        tracked.restart.request, tracked.restart.backoff_until_s = request, 0.0

    async def _send_signal(self, tracked: TrackedTask, number: int) -> bool:
        try:
            return await self.required_executor(tracked).signal(tracked.id, number)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND or tracked.status.pid:
                raise
        # The start that was in progress has failed, so no exit event will follow.
        if tracked.process is Process.RUNNING:
            tracked.process = Process.ABSENT
        return False

    async def _has_unreported_process(self, tracked: TrackedTask) -> bool:
        """Return whether the task's process is running although a crash lost the response to its start request.

        Only plain processes are checked: releasing a container stops whatever an interrupted start has left.
        """
        may_have_started = tracked.process is Process.ABSENT and tracked.status.state >= TaskState.READY
        if not may_have_started or tracked.assignment.version.task.runtime is not Runtime.PROCESS:
            return False
        return await self._send_signal(tracked, 0) and tracked.process is not Process.EXITED

    async def report_kept_files(self, tracked: TrackedTask, *, at_least: KeptFiles = KeptFiles.FROM_STARTS) -> None:
        """Search a running task's container, and report its files if they are `at_least` of that kind."""
        try:
            kept = await self._files.search(tracked)
        except SwarmError as error:
            _log.warning("task_files_not_searched", task=tracked.id, error=error.message)
            return
        if kept >= at_least and kept > tracked.status.kept_files and tracked.process is Process.RUNNING:
            self.publish(tracked, kept_files=kept)

    async def _finish(self, tracked: TrackedTask) -> None:
        if tracked.restart.pending is not None:
            self._set_final_state(tracked, tracked.restart.pending.outcome)
            return
        if await self._has_unreported_process(tracked):
            tracked.process = Process.RUNNING  # stop it before its replacement is allowed to start
            return
        kept_files = await self._files.after_exit(tracked)
        task = tracked.assignment.version.task
        in_own_directory = task.runtime is Runtime.PROCESS and not task.container.workdir
        outcome = outcome_from_exit(
            ended=self._without_old_oom_kills(tracked),
            stopping=tracked.stop.signalled_s is not None,
            unhealthy=tracked.stop.failure,
            reason=tracked.assignment.desired_reason,
            relative=(*task.container.command, *task.container.args) if in_own_directory else (),
            port=_assigned_port(tracked),
            eviction=tracked.eviction,
            is_interrupted=tracked.restart.request is not UserRequest.NONE,
        )
        if (
            outcome.state is TaskState.FAILED
            and outcome.reason is Reason.NONE
            and await self._has_disk_refused(tracked)
        ):
            outcome = dataclasses.replace(outcome, reason=Reason.PROGRAM_FAULT)
        if self._starts is not None:
            has_finished = outcome.state is TaskState.COMPLETE and tracked.restart.request is UserRequest.NONE
            await self._starts.after_exit(tracked, has_finished=has_finished)
        tracked.status = msgspec.structs.replace(tracked.status, kept_files=kept_files)  # reported with the exit
        if (pending := self._plan_restart(tracked, outcome)) is None:
            self._set_final_state(tracked, outcome)
        else:
            self.await_restart(tracked, pending)

    async def _has_disk_refused(self, tracked: TrackedTask) -> bool:
        """Return whether a failed task's disk refuses writes, so that the failure says nothing about its version.

        The failure of a job, or of a task that is never restarted, always counts, because its work may be half done.
        """
        restart = tracked.assignment.restart
        if self._wait_for_disk is None or restart is None or restart.policy.condition is RestartCondition.NONE:
            return False
        try:
            return await self._wait_for_disk() is not None
        except SwarmError:  # the disk stalls
            return True

    def _plan_restart(self, tracked: TrackedTask, outcome: TaskOutcome) -> PendingRestart | None:
        """Plan to restart an exited task on this node in case no manager responds.

        Return None if it must not restart.
        """
        policy, ended, status = tracked.assignment.restart, tracked.ended, tracked.status
        if policy is None or ended is None or tracked.is_withdrawn or self._restart_obstacle(tracked):
            return None
        # Do not restart a process whose exit status is lost, since other state of the task may be lost too.
        if ended.exit_code is None and status.pid:
            return None
        if tracked.restart.request is UserRequest.RESTART:
            policy = msgspec.structs.replace(policy, policy=RestartPolicy(delay_s=0.0))
        elif tracked.restart.request is UserRequest.STOP:
            return None
        final = msgspec.structs.replace(
            status,
            state=outcome.state,
            at=min(ended.at, self._clock.now()),
            error=outcome.error,
            exit_code=outcome.exit_code,
            reason=outcome.reason.value,
        )
        restart = plan_local_restart(tracked.id, policy, final.in_short(), status.at if status.pid else final.at)
        return restart and PendingRestart(outcome, restart.history, final.at + restart.delay_s)

    def await_restart(self, tracked: TrackedTask, pending: PendingRestart) -> None:
        """Report an exit without ending the task, and schedule its restart in place.

        The status message changes, so the leader must commit a Raft write before it acknowledges the report. An
        acknowledgement thus proves that the leader has a quorum.
        """
        now_s, backoff_s = self._clock.monotonic(), pending.due_at - pending.history.exited_at
        tracked.restart.pending, tracked.restart.exit_reported_s, tracked.acknowledged = pending, now_s, False
        remaining_s = min(pending.due_at - self._clock.now(), backoff_s)  # a clock may be set back
        tracked.restart.backoff_until_s = now_s + remaining_s
        self.publish(tracked, ready=False, is_last_resort=False, message="exited", exit_code=pending.outcome.exit_code)
        self._reports.put(tracked.id, tracked.status, desired=tracked.status.state)  # at once, even if unchanged

    async def find_restart_obstacle(self, tracked: TrackedTask) -> str:
        """Return why this node cannot restart a started task in place, whatever its policy; usually empty."""
        executor = self.required_executor(tracked)
        return self._restart_obstacle(tracked) or await executor.find_shared_storage(tracked.assignment)

    async def _restart(self, tracked: TrackedTask) -> None:
        pending = tracked.restart.pending
        assert pending is not None, "the state machine restarts only such tasks"
        obstacle = await self.find_restart_obstacle(tracked)
        if not tracked.awaits_restart:
            return
        if obstacle:
            _log.warning("task_restart_refused", task=tracked.id, reason=obstacle)
            message = f"not restarted without managers: {obstacle}"
            self._set_final_state(tracked, dataclasses.replace(pending.outcome, message=message))
            return
        _log.info("task_restarted_in_place", task=tracked.id, count=pending.history.count, error=pending.outcome.error)
        if tracked.status.ready_since and tracked.assignment.port_history is not None:
            # The task was ready before, so expect the same ports to open again. It is then ready without a probation
            # period or a smoke test.
            ports = dict.fromkeys(port.target_port for port in tracked.status.host_ports)
            served = tuple(port for port in ports if port not in tracked.health.closed_ports)
            history = PortHistory(served, tracked.health.closed_ports)
            tracked.assignment = msgspec.structs.replace(tracked.assignment, port_history=history)
        tracked.begin_next_run()
        self.publish(
            tracked,
            message="restarting",
            pid=0,
            exit_code=None,
            ready_since=0.0,
            closed_ports=(),
            oom_kills=0,
            health_action=HealthAction.FAIL,
            local_restarts=pending.history,
        )

    def _without_old_oom_kills(self, tracked: TrackedTask) -> TaskExitResult | None:
        """Return the task's exit result, leaving out earlier OOM kills that the task survived.

        Otherwise a task that a deploy stops normally would be reported as failed.
        """
        ended, seen_s = tracked.ended, tracked.oom_seen_s
        if ended is None or not 0 < ended.oom_kills <= tracked.status.oom_kills:
            return ended
        is_recent = seen_s is not None and self._clock.monotonic() - seen_s < OOM_BLAME_S
        is_to_blame = is_recent and tracked.stop.signalled_s is None
        return ended if is_to_blame else dataclasses.replace(ended, oom_limit_bytes=0, oom_kills=0)

    def _set_final_state(self, tracked: TrackedTask, outcome: TaskOutcome, *, gave_up: bool = False) -> None:
        self.ended[outcome.state] += 1
        tracked.restart.pending = None
        self.publish(
            tracked,
            state=outcome.state,
            message=outcome.message,
            error=outcome.error,
            exit_code=outcome.exit_code,
            ready=False,
            not_ready_reason=outcome.error if gave_up else "",
            reason=outcome.reason.value,
            is_last_resort=False,
            is_initializing=False,
            half_initialized=tracked.first_start.half_initialized,
            oom_kills=max(tracked.status.oom_kills, tracked.ended.oom_kills if tracked.ended else 0),
        )

    async def _release(self, tracked: TrackedTask) -> None:
        # The cleanup makes the executor forget the exit status, so that status must be saved for the manager first.
        # This is not required for a removed task. For a local task it is best effort, so that stopping a container does
        # not block on a full disk.
        if tracked.unsaved and tracked.assignment.local:
            self.save(tracked)
        elif tracked.unsaved and tracked.acknowledged:
            # The manager has the final status, so go ahead with the cleanup, which may free disk space. Remove the
            # outdated record, which could make the task run again.
            self._journal.remove(tracked.id)
        elif tracked.unsaved and not tracked.removed:
            self._journal.save(tracked.to_record())
            tracked.unsaved = False
        executor, task = self.executor(tracked), self._files.for_release(tracked)
        if executor is not None:
            has_ports = tracked.has_ports and not tracked.released  # a task that held its files is released twice
            await executor.release(task, tracked.status.host_ports if has_ports else ())
        self.resources.release(tracked.id)
        tracked.released, tracked.holds_files = True, task.file_fate is FileFate.KEEP
        if tracked.unsaved and not tracked.removed:
            self.save(tracked)

    async def _remove(self, tracked: TrackedTask) -> None:
        if self._keep_log is not None and not tracked.assignment.local:
            await self._keep_log(tracked.assignment, tracked.status)
        executor = self.executor(tracked)
        if executor is not None:
            await executor.remove(tracked.id)
        self._journal.remove(tracked.id)


def _assigned_port(tracked: TrackedTask) -> int:
    """Return the host port passed to a process task in `PORT`, or 0 if there is none."""
    if tracked.assignment.version.task.runtime is not Runtime.PROCESS or has_own_network(tracked.assignment):
        return 0
    return next((p.port for p in tracked.status.host_ports if p.transport is Transport.TCP and not p.address), 0)
