"""The task runner, which drives each task on this node to its desired state, one operation at a time.

Every event (an assignment, an exit, a health result, a deadline) updates the task's state and "pokes" the task. A poked
task performs operations until the state machine returns WAIT. A waiting task needs no asyncio task.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Protocol

import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.spec.container import HealthState
from swarmpy.model.states import KeptFiles, Runtime, TaskState
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.executor.protocol import Executor, ExistingTaskProcess, TaskExitResult
from swarmpy.worker.task.draining import ConnectionDrainTracker, CountConnections, no_connections
from swarmpy.worker.task.error_boundary import error_boundary
from swarmpy.worker.task.file_handover import FileHandover
from swarmpy.worker.task.health import HealthLog
from swarmpy.worker.task.health_monitor import HealthMonitor
from swarmpy.worker.task.journal import Journal
from swarmpy.worker.task.manager_contact import WAITS_AFTER_REBOOT, ManagerContact, describe_ended_tasks
from swarmpy.worker.task.operations import RETRY_TIMEOUT_S, GuardPorts, KeepLog, TaskOperations, WaitForDisk
from swarmpy.worker.task.orphans import OrphanProcessReaper
from swarmpy.worker.task.outcome import Eviction, no_record_error
from swarmpy.worker.task.reports import TaskStatusOutbox
from swarmpy.worker.task.state import NEVER, Process, TaskOperationKind, TaskStep, next_step
from swarmpy.worker.task.tracked_task import AssignmentsView, TrackedTask, UserRequest, recover_task

if TYPE_CHECKING:
    from swarmpy.worker.executor.container.kept_files import ContainerFileManager
    from swarmpy.worker.task.start_monitor import StartMonitor

RETRY_BASE_S: Final = 0.1
RETRY_CAP_S: Final = 8.0
PREDECESSOR_POLL_S: Final = 0.1
_log = structlog.get_logger()


class TaskEvents(Protocol):
    """Publishes changes of a task's status and health. The new status is None if a service task was removed."""

    def publish_task_change(self, task: Assignment, before: TaskStatus, after: TaskStatus | None) -> None: ...
    def publish_health_change(self, task: Assignment, health: HealthState) -> None: ...


class LocalTaskListener(Protocol):
    """Is notified when a standalone container's task changes its status, is cleaned up or is removed."""

    def on_task_status(self, task_id: str, status: TaskStatus, /) -> None: ...
    def on_task_released(self, task_id: str, /) -> None: ...


class TaskRunner:
    """Manages all tasks of one worker. Use it from a single event loop; only `run` is asynchronous."""

    def __init__(
        self,
        *,
        executors: Mapping[Runtime, Executor],
        journal: Journal,
        timers: Timers,
        clock: Clock,
        rng: random.Random,
        boot_id: str,
        data_addr: str = "",
        orphan_grace_s: float = 10.0,
        connections: CountConnections = no_connections,
        events: TaskEvents | None = None,
        is_kept: Callable[[str], bool] | None = None,
        keep_log: KeepLog | None = None,
        starts: StartMonitor | None = None,
        contact: ManagerContact | None = None,
        wait_for_disk: WaitForDisk | None = None,
        own_files: ContainerFileManager | None = None,
        guard_ports: GuardPorts | None = None,
    ) -> None:
        """
        Args:
            executors: the executor for each runtime. Tasks of other runtimes are rejected.
            journal: persists task records across worker restarts.
            timers: wakes tasks at their deadlines; the caller must run it.
            boot_id: the machine's current boot ID. Processes from another boot have exited.
            data_addr: the address that the node's tasks listen on.
            orphan_grace_s: the stop grace period for processes that have no task record.
            connections: returns the number of direct network connections to each task.
            events: receives status changes of service tasks, and health changes of all tasks.
            is_kept: returns whether an ID without a task record belongs to a standalone container, which is no orphan.
            keep_log: saves a service task's log before its files are deleted; None deletes the log too.
            starts, own_files: observe service containers' starts, and keep their files; None without containers.
            contact: tracks the contact with the managers. The default has no state from earlier workers.
            wait_for_disk, guard_ports: see `TaskOperations`.
        """
        self.contact = contact or ManagerContact(clock)
        self._executors, self._journal = executors, journal
        self._timers = timers
        self._clock = clock
        self._rng = rng
        self._boot_id, self._data_addr = boot_id, data_addr
        self._tasks: dict[str, TrackedTask] = {}
        self._last_evictions: dict[Reason, tuple[str, float]] = {}
        self._draining = ConnectionDrainTracker(connections, clock, self._poke)
        self._orphans = OrphanProcessReaper(orphan_grace_s, clock)
        self._group: asyncio.TaskGroup | None = None
        self.reports = TaskStatusOutbox(timers, self._on_acknowledged)
        self._events, self._is_kept, self._starts = events, is_kept, starts
        self._local_listeners: list[LocalTaskListener] = []
        self._down_tasks = frozenset[str](), frozenset[str]()
        self._down_listener: Callable[[frozenset[str], frozenset[str]], None] | None = None
        self.recovered, self.has_tasks = asyncio.Event(), asyncio.Event()
        self._files = FileHandover(own_files, self._tasks.get, clock)
        callbacks = self._notify_local, self._notify_service, self._restart_obstacle, self._files
        self._operations = TaskOperations(
            executors, journal, self.reports, clock, *callbacks, keep_log, starts, wait_for_disk, guard_ports
        )
        self.health_monitor = HealthMonitor(self._operations, clock, self._poke, self._notify_health, self.contact)

    def subscribe(self, listener: LocalTaskListener) -> None:
        """Notify `listener` about the tasks of standalone containers from now on."""
        self._local_listeners.append(listener)

    def follow_down_tasks(self, listener: Callable[[frozenset[str], frozenset[str]], None]) -> None:
        """Set the listener that gets the IDs of tasks that are not ready while the node has no managers.

        The listener is needed because no manager can then take those tasks out of load balancing. It replaces any
        earlier listener. Its second argument is the subset that keeps running without passing its health check.

        For a task with a primary check, only that check counts: it is in both sets while it makes no claim.
        """
        self._down_listener = listener
        listener(*self._down_tasks)

    @property
    def assignments(self) -> Mapping[str, Assignment]:
        """The assignments of service tasks by ID, excluding tasks that are being removed."""
        return AssignmentsView(self._tasks)

    @property
    def statuses(self) -> Mapping[str, TaskStatus]:
        """The status of every service task, by ID."""
        return {i: h.status for i, h in self._tasks.items() if not h.assignment.local}

    def service_tasks(self) -> dict[str, tuple[Assignment, TaskStatus]]:
        """Return every service task and its status by ID, including tasks that are being removed."""
        return {i: (task.assignment, task.status) for i, task in self._tasks.items() if not task.assignment.local}

    def status(self, task_id: str) -> TaskStatus | None:
        """Return the status of a service task or local task, or None if the task is unknown."""
        tracked = self._tasks.get(task_id)
        return None if tracked is None else tracked.status

    def local_run(self, task_id: str) -> int:
        """Return how many times a standalone container has been started (its run number), or 0 if it is unknown."""
        tracked = self._tasks.get(task_id)
        return tracked.assignment.run if tracked is not None and tracked.assignment.local else 0

    def run_number(self, task_id: str) -> int:
        """Return a number that grows whenever a known task or standalone container is started again."""
        tracked = self._tasks[task_id]
        return tracked.status.local_restarts.count if tracked.status.local_restarts else tracked.assignment.run

    def is_released(self, task_id: str) -> bool:
        """Return whether a stopped task is fully cleaned up, so that a local task can be started again."""
        tracked = self._tasks.get(task_id)
        return tracked is None or (tracked.released and not tracked.removed)

    @property
    def operations(self) -> TaskOperations:
        """The `TaskOperations` instance, which has the task counters for metrics."""
        return self._operations

    def health_log(self, task_id: str) -> HealthLog | None:
        """Return a task's recent health check results, even after it has exited, or None if the task is unknown."""
        tracked = self._tasks.get(task_id)
        return None if tracked is None else tracked.health.log

    def is_live(self, task_id: str) -> bool:
        """Return whether the task is known and has not stopped, so its log may still grow."""
        tracked = self._tasks.get(task_id)
        return tracked is not None and not tracked.status.state.is_stopped

    @contextmanager
    def frozen(self, task_id: str) -> Iterator[None]:
        """Mark a task as paused during the block. Its health checks, any stop and the stop's grace period all wait."""
        if (tracked := self._tasks.get(task_id)) is None:
            yield
            return
        self.freeze(task_id)
        tracked.is_briefly_paused, paused_s = True, self._clock.monotonic()
        try:
            yield
        finally:
            tracked.is_briefly_paused = False
            self._operations.extend_grace_period(tracked, paused_s)
            self.thaw(task_id)
            if self._tasks.get(task_id) is tracked:
                self._poke(tracked)

    def freeze(self, task_id: str) -> None:
        """Suspend a task's health checks until `thaw` is called."""
        if tracked := self._tasks.get(task_id):
            tracked.thawed = asyncio.Event()

    def thaw(self, task_id: str) -> None:
        tracked = self._tasks.get(task_id)
        if tracked is not None and tracked.thawed is not None:
            tracked.thawed.set()

    async def run(self) -> None:
        """Recover tasks from the journal, then run tasks until cancelled. Their processes keep running afterwards."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            self.health_monitor.group = group
            try:
                self._recover()
                self.recovered.set()
                group.create_task(self._draining.run())
                for executor in dict.fromkeys(self._executors.values()):
                    group.create_task(executor.run(_RunnerExecutorListener(self, executor)))
                for tracked in list(self._tasks.values()):
                    self._poke(tracked)
                await asyncio.get_running_loop().create_future()
            finally:
                self._group = None

    def apply(self, changes: AssignmentChanges) -> None:
        """Apply assignment changes from the manager or from the local container API."""
        for assignment in changes.put:
            tracked = self._tasks.get(assignment.id)
            if tracked is not None and assignment.run > tracked.assignment.run:
                assert self.is_released(tracked.id), "a run ends before the next one begins"
                tracked = None
            if tracked is None:
                self._admit(assignment)
            else:
                before, tracked.assignment = tracked.assignment, assignment
                is_finalized = assignment.keeps_logs_and_caches > before.keeps_logs_and_caches  # COMPAT(0.11.0)
                if is_finalized or not before.reports_image_volumes or before.version is not assignment.version:
                    self._name_image_volumes(tracked)
                is_accepted = assignment.accepts_data and not before.accepts_data
                if is_accepted and self._starts is not None and self._group is not None:
                    self._group.create_task(self._starts.refresh(tracked))
                tracked.removed &= tracked.status.state.is_stopped  # a user may have removed the stopped task
                self._on_desired_state_change(tracked)
        for task_id in changes.removed:
            tracked = self._tasks.get(task_id)
            if tracked is not None and not tracked.removed:
                tracked.removed = True
                self._on_desired_state_change(tracked)

    def shut_down(self, task_ids: Iterable[str], reason: str) -> None:
        """Stop service tasks without a new assignment from a manager. Unknown and stopping tasks are skipped."""
        assignments = self.assignments
        wanted = (task for task_id in task_ids if (task := assignments.get(task_id)) and not task.must_stop)
        stopped = (replace(task, desired_state=TaskState.SHUTDOWN, desired_reason=reason) for task in wanted)
        self.apply(AssignmentChanges(put=tuple(stopped)))

    def _name_image_volumes(self, tracked: TrackedTask) -> None:
        if tracked.assignment.reports_image_volumes and tracked.status.pid and self._group is not None:
            self._group.create_task(self._operations.name_image_volumes(tracked))

    def drain(self, settled: int, busy: Iterable[str]) -> None:
        """Record the endpoints revision that all nodes have applied, and the tasks that still have connections."""
        self._draining.update(settled, busy)

    def _admit(self, assignment: Assignment) -> None:
        """Start tracking a task that this worker has no record of."""
        if assignment.row_state.is_stopped:
            return
        missed_deadlines = assignment.health.missed_deadlines if assignment.health else 0
        status = TaskStatus(state=TaskState.ASSIGNED, missed_deadlines=missed_deadlines)
        tracked = TrackedTask(assignment, status, self._boot_id, self._data_addr)
        self._tasks[assignment.id] = tracked
        self.has_tasks.set()
        if assignment.row_state >= TaskState.STARTING:
            tracked.status = TaskStatus(state=assignment.row_state, missed_deadlines=missed_deadlines)
            error = no_record_error(assignment.row_state)
            self._operations.handle_failure(TaskOperationKind.START, tracked, error)
        self._on_desired_state_change(tracked)

    def _on_desired_state_change(self, tracked: TrackedTask) -> None:
        """React to a possible change in the task's desired state."""
        if tracked.is_withdrawn and tracked.withdrawn_s is None:
            tracked.withdrawn_s = self._clock.monotonic()
            tracked.interrupt()
            self._draining.add(tracked)
        elif not tracked.is_withdrawn:
            tracked.withdrawn_s = None
            self._draining.discard(tracked.id)
        tracked.retry_at_s = 0.0
        if tracked.status.state >= TaskState.READY:
            self._save_desired_state(tracked)
        self._poke(tracked)

    def _save_desired_state(self, tracked: TrackedTask) -> None:
        try:
            self._operations.save(tracked)
        except SwarmError as error:
            # A warning is enough. The manager repeats the desired state with its next full list of assignments, and the
            # task's next operation handles the full disk.
            _log.warning("task_record_write_failed", task=tracked.id, error=error.message)

    def _recover(self) -> None:
        """Load tasks from the journal. The executors report later which of their processes are still running."""
        now_s, supported_runtimes = self._clock.monotonic(), self._executors
        for record in self._journal.load():
            tracked = recover_task(
                record, boot_id=self._boot_id, data_addr=self._data_addr, now_s=now_s, runs=supported_runtimes
            )
            self._tasks[tracked.id] = tracked
            self.has_tasks.set()
            if tracked.withdrawn_s is not None:
                self._draining.add(tracked)
            if record.status.state.is_stopped:
                if not tracked.assignment.local:
                    self.reports.put(tracked.id, tracked.status)
            elif record.status.state >= TaskState.READY:
                self._operations.reattach(tracked)
                if tracked.restart.pending is not None:
                    self._operations.await_restart(tracked, tracked.restart.pending)

    def inventory(self, executor: Executor, found: Mapping[str, ExistingTaskProcess]) -> None:
        """Reconcile tasks with an executor's full list of processes, and stop processes that belong to no task."""
        for tracked in list(self._tasks.values()):
            if self._operations.executor(tracked) is executor and not tracked.status.state.is_stopped:
                self._reconcile_with_inventory(tracked, found.get(tracked.id))
                self._poke(tracked)
        orphans = [i for i in found if not self._is_known(i)]
        assert self._group is not None, "executors report only while the runner is running"
        group = self._group
        for task_id in orphans:
            group.create_task(self._orphans.reap(executor, task_id, ended=found[task_id].ended is not None))
        group.create_task(self._sweep(executor))

    async def _sweep(self, executor: Executor) -> None:
        try:
            with error_boundary("clean up task leftovers"):
                await executor.sweep(self._is_known)
        except SwarmError as error:
            # The cleanup is retried the next time an executor lists its processes.
            _log.warning("task_sweep_failed", error=error.message)

    def _is_known(self, task_id: str) -> bool:
        return task_id in self._tasks or task_id in self._orphans or bool(self._is_kept and self._is_kept(task_id))

    def _reconcile_with_inventory(self, tracked: TrackedTask, found: ExistingTaskProcess | None) -> None:
        """Update a task from the process that its executor reports for it. `found` is None if there is none."""
        if found is not None and found.ended is not None:
            self._record_exit(tracked, found.ended)
        elif found is not None:
            if tracked.process in (Process.UNKNOWN, Process.ABSENT):
                tracked.process = Process.RUNNING
                if not tracked.status.pid:  # the start was in progress, or only appeared to fail
                    state = max(tracked.status.state, TaskState.STARTING)
                    self._operations.publish(tracked, state=state, pid=found.started.pid)
                self._watch(tracked)
                # The previous worker may not have renamed all volumes for the image's `VOLUME` paths.
                self._name_image_volumes(tracked)
        elif tracked.has_had_process:
            problem = "exit status lost: this node no longer has a record of its process"
            self._record_exit(tracked, TaskExitResult.lost(self._clock.now(), problem))
        elif tracked.process is Process.UNKNOWN:
            tracked.process = Process.ABSENT

    def _watch(self, tracked: TrackedTask) -> None:
        if self._starts is not None and self._group is not None:
            self._starts.watch(self._group, tracked, self._operations.publish, self.health_monitor.publish)
        self.health_monitor.watch(tracked)
        self._record_start_end(tracked, None)
        if self._group is not None and tracked.status.kept_files:
            self._group.create_task(self._stop_if_hung(tracked))
        if tracked.restart.is_in_progress and tracked.status.state is TaskState.RUNNING:
            self._operations.publish_running(tracked)

    def _record_start_end(self, tracked: TrackedTask, before: TaskStatus | None) -> None:
        if self._group is not None and (at := self._files.start_end(tracked, before)):
            self._group.create_task(
                self._files.record_start_end(tracked.assignment, tracked.status, at, is_estimate=before is None)
            )

    async def _stop_if_hung(self, tracked: TrackedTask) -> None:
        try:
            if failure := await self._files.wait_for_hang(tracked):
                self._operations.stop_as_unhealthy(tracked, failure)
                self._poke(tracked)
        except SwarmError as error:
            _log.warning("task_files_not_searched", task=tracked.id, error=error.message)

    async def report_data(self, task_id: str) -> None:
        """Search a running task's container, and report it in the task's status if it has data."""
        if (tracked := self._tasks.get(task_id)) is not None and tracked.process is Process.RUNNING:
            await self._operations.report_kept_files(tracked, at_least=KeptFiles.DATA)

    def record_interruption(self, task_id: str, *, restarts: bool = False) -> None:
        """Record that a user is about to stop a service's container, so that its exit is not taken for a success.

        Args:
            restarts: restart the container in place without a backoff, unless a manager replaces it. If false, the task
                ends.
        """
        if tracked := self._tasks.get(task_id):
            self._operations.record_request(tracked, UserRequest.RESTART if restarts else UserRequest.STOP)
            self._save_desired_state(tracked)
            self._poke(tracked)

    async def find_restart_obstacle(self, task_id: str) -> str:
        """Return why this node cannot restart a service task, or an empty string. The restart policy is ignored."""
        tracked = self._tasks[task_id]
        executor = self._operations.executor(tracked)
        if executor is None or tracked.status.state.is_stopped or tracked.is_withdrawn:
            return "its task has ended"
        if tracked.status.state < TaskState.STARTING:
            return "its task has not been started"
        return await self._operations.find_restart_obstacle(tracked)

    def describe_waiting_tasks(self) -> str:
        """Return a message about the tasks that stay down until this node reaches a manager; usually empty.

        The message gives the reason and what the user can do.
        """
        tasks = [tracked for tracked in self._tasks.values() if not tracked.assignment.local]
        if not tasks or not self.contact.is_lost:
            return ""
        if self.contact.has_shut_down or all(tracked.boot_id != self._boot_id for tracked in tasks):
            return WAITS_AFTER_REBOOT
        ended = (tracked for tracked in tasks if tracked.status.state.is_stopped and not tracked.is_withdrawn)
        return describe_ended_tasks(
            {tracked.assignment.short_name: tracked.status for tracked in ended if tracked.assignment.restart}
        )

    def _restart_obstacle(self, tracked: TrackedTask) -> str:
        if tracked.assignment.restart is None:
            return "it belongs to a job, or its assignment has no restart policy"
        if tracked.boot_id != self._boot_id or self.contact.has_shut_down:
            return "the node has been shut down since it started"
        if tracked.status.host_ports and tracked.data_addr not in ("", self._data_addr):
            return "the node's address has changed"
        return ""

    def set_connected(self, *, is_connected: bool, heartbeat_period_s: float = 0.0) -> None:
        """Record that a session with a manager has opened, or that the session was lost or could not be opened."""
        if is_connected:
            self.contact.record_session(heartbeat_period_s)
        else:
            self.contact.record_loss()
        self._announce_down_tasks()
        for tracked in list(self._tasks.values()):
            if tracked.restart.pending is not None:
                self._poke(tracked)

    def exited(self, task_id: str, ended: TaskExitResult) -> None:
        """Handle the exit of a task's process."""
        self._orphans.exited(task_id)
        tracked = self._tasks.get(task_id)
        if tracked is not None and not tracked.status.state.is_stopped:
            self._record_exit(tracked, ended)
            self._poke(tracked)

    def report_oom_kills(self, count_kills: Callable[[str], int]) -> None:
        """Report the service tasks that are still running after new OOM kills. `count_kills` takes a task's ID."""
        for tracked in self._tasks.values():
            is_running = tracked.process in (Process.RUNNING, Process.UNKNOWN) and bool(tracked.status.pid)
            if (
                is_running
                and not tracked.assignment.local
                and (kills := count_kills(tracked.id)) > tracked.status.oom_kills
            ):
                tracked.oom_seen_s = self._clock.monotonic()
                self._operations.publish(tracked, oom_kills=kills)

    def all_tasks(self) -> list[Assignment]:
        """Return the service tasks and standalone containers, including stopped ones."""
        return [tracked.assignment for tracked in self._tasks.values()]

    def started_tasks(self) -> list[Assignment]:
        """Return the service tasks and standalone containers that may have processes."""
        return [
            tracked.assignment
            for tracked in self._tasks.values()
            if tracked.status.state >= TaskState.STARTING and not tracked.status.state.is_stopped
        ]

    def is_confined(self, task_id: str) -> bool:
        """Return whether a task, which may be in the process of being removed, runs in a drill."""
        return (tracked := self._tasks.get(task_id)) is not None and tracked.assignment.is_confined

    def tasks_with_files(self) -> list[Assignment]:
        """Return the started tasks, and the stopped ones whose containers' files wait for their successors."""
        return [*self.started_tasks(), *(tracked.assignment for tracked in self._tasks.values() if tracked.holds_files)]

    def record_eviction(self, task_id: str, eviction: Eviction) -> None:
        """Record why a task is about to be killed, for its final status."""
        if tracked := self._tasks.get(task_id):
            tracked.eviction = eviction
            self._last_evictions[eviction.reason] = tracked.assignment.short_name, self._clock.monotonic()

    def last_evicted(self, reason: Reason, max_age_s: float) -> str:
        """Return the name of the last task that was evicted for this reason; empty if older than `max_age_s`."""
        name, evicted_s = self._last_evictions.get(reason, ("", 0.0))
        return name if self._clock.monotonic() - evicted_s < max_age_s else ""

    def delayed(self, task_id: str, reason: str) -> None:
        """Record that part of a task's preparation is being retried. An empty `reason` means it has recovered."""
        if tracked := self._tasks.get(task_id):
            self._operations.delayed(tracked, reason)
            if tracked.failing_since_s is not None:
                self._timers.at(
                    tracked.failing_since_s + RETRY_TIMEOUT_S, lambda: self._operations.interrupt_if_late(tracked)
                )

    def _record_exit(self, tracked: TrackedTask, ended: TaskExitResult) -> None:
        if tracked.process is not Process.EXITED:
            tracked.process = Process.EXITED
            tracked.ended = ended
        self.health_monitor.stop_watching(tracked)

    def _on_acknowledged(self, task_id: str) -> None:
        tracked = self._tasks.get(task_id)
        if tracked is not None:
            tracked.acknowledged = True
            if tracked.removed or tracked.restart.pending is not None:
                self._poke(tracked)

    def _notify_local(self, task_id: str, status: TaskStatus) -> None:
        for listener in self._local_listeners:
            listener.on_task_status(task_id, status)

    def _notify_released(self, task_id: str) -> None:
        for listener in self._local_listeners:
            listener.on_task_released(task_id)

    def _notify_service(self, task: Assignment, before: TaskStatus, after: TaskStatus | None) -> None:
        if after is not None and (tracked := self._tasks.get(task.id)) is not None:
            self._record_start_end(tracked, before)
        if self.contact.is_lost or (after is not None and after.primary_claim != before.primary_claim):
            self._announce_down_tasks()
        if self._events is not None:
            self._events.publish_task_change(task, before, after)

    def _announce_down_tasks(self) -> None:
        ordinary = (tracked for tracked in self._tasks.values() if tracked.status.primary_claim is None)
        unreported = [tracked for tracked in ordinary if self.contact.is_lost and not tracked.acknowledged]
        standbys = frozenset(tracked.id for tracked in self._tasks.values() if tracked.status.primary_claim == 0)
        unhealthy = standbys.union(tracked.id for tracked in unreported if tracked.health.is_tolerated)
        down = unhealthy.union(tracked.id for tracked in unreported if not tracked.status.ready), unhealthy
        if down != self._down_tasks:
            self._down_tasks = down
            if self._down_listener is not None:
                self._down_listener(*down)

    def _notify_health(self, task: Assignment, health: HealthState) -> None:
        if self._events is not None:
            self._events.publish_health_change(task, health)

    def _poke(self, tracked: TrackedTask) -> None:
        """Start the task's next operations, unless they are already in progress or the runner has not started."""
        if not tracked.driving and self._group is not None:
            if self._next_step(tracked).operation is TaskOperationKind.WAIT:
                return
            tracked.driving = True
            self._group.create_task(self._drive(tracked))

    def _next_step(self, tracked: TrackedTask) -> TaskStep:
        """Return the task's next step, and set its timer if that step is a wait."""
        if tracked.timer is not None:
            tracked.timer.cancel()
            tracked.timer = None
        restart_at_s = None
        if tracked.awaits_restart:
            restart_at_s = max(
                tracked.restart.backoff_until_s, self.contact.deadline_s(tracked.restart.exit_reported_s)
            )
        inputs = tracked.step_inputs(drained=self._draining.is_drained(tracked), restart_at_s=restart_at_s)
        upcoming = next_step(inputs, self._clock.monotonic())
        if upcoming.operation is TaskOperationKind.START and self._must_wait_for_predecessor(tracked):
            upcoming = TaskStep(TaskOperationKind.WAIT, self._clock.monotonic() + PREDECESSOR_POLL_S)
        if upcoming.operation is TaskOperationKind.WAIT and upcoming.until_s < NEVER:
            tracked.timer = self._timers.at(upcoming.until_s, lambda: self._poke(tracked))
        return upcoming

    def _must_wait_for_predecessor(self, tracked: TrackedTask) -> bool:
        """Return whether the task has writable mounts and an earlier task of its slot is still stopping on this node.

        The managers normally start a task only after its predecessor has stopped. They do not wait if they gave up on
        the predecessor because this node was down. A task also waits for its predecessor's files.
        """
        task = tracked.assignment
        if self._files.must_wait(tracked):
            return True
        if task.local or tracked.status.state is not TaskState.READY or not mounts_of(task.version.task).written:
            return False
        return any(
            other.is_withdrawn
            and other.process in (Process.RUNNING, Process.UNKNOWN)
            and (other.assignment.version.name, other.assignment.task_slot) == (task.version.name, task.task_slot)
            for other in self._tasks.values()
        )

    async def _drive(self, tracked: TrackedTask) -> None:
        try:
            while (operation := self._next_step(tracked).operation) is not TaskOperationKind.WAIT:
                if operation is TaskOperationKind.SIGNAL:
                    self.health_monitor.stop_watching(tracked)
                try:
                    await self._operations.perform(operation, tracked)
                    tracked.failures = 0
                except SwarmError as error:
                    self._on_failure(operation, tracked, error)
                    continue
                self._on_success(operation, tracked)
                if operation is TaskOperationKind.REMOVE:
                    return
        finally:
            tracked.driving = False

    def _on_failure(self, operation: TaskOperationKind, tracked: TrackedTask, error: SwarmError) -> None:
        if self._operations.handle_failure(operation, tracked, error):
            tracked.failures += 1
            delay_s = full_jitter_s(tracked.failures, self._rng, base_s=RETRY_BASE_S, cap_s=RETRY_CAP_S)
            tracked.retry_at_s = self._clock.monotonic() + max(delay_s, 0.001)

    def _on_success(self, operation: TaskOperationKind, tracked: TrackedTask) -> None:
        if operation is TaskOperationKind.START and tracked.process is Process.RUNNING:
            self.health_monitor.stop_watching(tracked)  # the executor's process list may have started the monitors
            self._watch(tracked)
        elif operation is TaskOperationKind.RELEASE and tracked.assignment.local:
            self._notify_released(tracked.id)
        elif operation is TaskOperationKind.RELEASE and tracked.holds_files:
            for heir in [other for other in self._tasks.values() if other.assignment.continues == tracked.id]:
                heir.retry_at_s = 0.0
                self._poke(heir)
        elif operation is TaskOperationKind.REMOVE:
            self._tasks.pop(tracked.id, None)
            if not self._tasks:
                self.has_tasks.clear()
            self._draining.discard(tracked.id)
            self.reports.forget(tracked.id)
            if tracked.assignment.local:
                self._notify_released(tracked.id)
            else:
                self._notify_service(tracked.assignment, tracked.status, None)


class _RunnerExecutorListener:
    """Forwards one executor's events to the `TaskRunner`."""

    def __init__(self, runner: TaskRunner, executor: Executor) -> None:
        self._runner = runner
        self._executor = executor

    def inventory(self, found: Mapping[str, ExistingTaskProcess]) -> None:
        self._runner.inventory(self._executor, found)

    def exited(self, task_id: str, ended: TaskExitResult) -> None:
        self._runner.exited(task_id, ended)

    def delayed(self, task_id: str, reason: str) -> None:
        self._runner.delayed(task_id, reason)
