"""Brings every task of this node to what the manager wants, one operation at a time.

Everything that happens to a task (an assignment, an exit, a verdict, a deadline) changes what is held of it and pokes
it; a poked task takes steps until the next one is to wait. A task that waits costs no asyncio task.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

import structlog

from swarmpy.clock import Clock
from swarmpy.errors import SwarmError
from swarmpy.model.mounts import writable_mounts
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.task import TaskStatus
from swarmpy.worker.assignments import Assignment, Changes
from swarmpy.worker.backoff import full_jitter_s
from swarmpy.worker.executor.exit import Exit
from swarmpy.worker.executor.protocol import Executor, Found
from swarmpy.worker.task.boundary import contained
from swarmpy.worker.task.draining import Connections, Draining, nobody_is_connected
from swarmpy.worker.task.health_watch import HealthWatch
from swarmpy.worker.task.held import Assignments, HealthLog, Held, recovered
from swarmpy.worker.task.journal import Journal
from swarmpy.worker.task.operations import GIVE_UP_S, Operations, ServiceListener
from swarmpy.worker.task.outcome import lost_without_memory
from swarmpy.worker.task.reports import StatusReports
from swarmpy.worker.task.state import NEVER, Operation, Process, Step, step
from swarmpy.worker.task.stray_processes import Strays
from swarmpy.worker.timers import Timers

RETRY_BASE_S: Final = 0.1
RETRY_CAP_S: Final = 8.0
PREDECESSOR_POLL_S: Final = 0.1
_log = structlog.get_logger()


class TaskRunner:
    """All tasks of one worker. Used from one event loop; only `run` waits."""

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
        connections: Connections = nobody_is_connected,
    ) -> None:
        """
        Args:
            executors: what runs which kind of task; a kind without one is rejected with the reason.
            journal: what a former worker left, and where this one leaves its own.
            timers: wakes tasks at deadlines; must be run by the caller.
            boot_id: this boot of the machine; processes of another one have ended.
            data_addr: where the node's tasks listen, if they do.
            orphan_grace_s: how long a process that no record stands for may take to end.
            connections: returns how many connections others have to tasks by their networks.
        """
        self._executors = executors
        self._journal = journal
        self._timers = timers
        self._clock = clock
        self._rng = rng
        self._boot_id, self._data_addr = boot_id, data_addr
        self._held: dict[str, Held] = {}
        self._draining = Draining(connections, clock, self._poke)
        self._strays = Strays(orphan_grace_s)
        self._group: asyncio.TaskGroup | None = None
        self.reports = StatusReports(timers, self._acknowledged)
        self.on_local: Callable[[str, TaskStatus], None] = _nobody_listens
        self.on_service: ServiceListener = _nobody_looks
        self.on_released: Callable[[str], None] = _nobody_waits
        self.is_kept: Callable[[str], bool] = _nobody_keeps
        self.recovered = asyncio.Event()
        self._operations = Operations(
            executors, journal, self.reports, clock, self._tell_locally, self._tell_of_service
        )
        self.vitals = HealthWatch(self._operations, clock, self._poke)

    @property
    def assignments(self) -> Mapping[str, Assignment]:
        """The cluster's tasks that are held now, by id; those that are on their way out are not in it."""
        return Assignments(self._held)

    @property
    def statuses(self) -> Mapping[str, TaskStatus]:
        """The status of every task of the cluster that is held."""
        return {i: h.status for i, h in self._held.items() if not h.assignment.local}

    def status(self, task_id: str) -> TaskStatus | None:
        """Return the status of one task, the cluster's or a local one; None if it is not held."""
        held = self._held.get(task_id)
        return None if held is None else held.status

    @property
    def local_statuses(self) -> Mapping[str, TaskStatus]:
        """The status of every local task that is held."""
        return {i: h.status for i, h in self._held.items() if h.assignment.local}

    def local_run(self, task_id: str) -> int:
        """Return which run of a local task is held; 0 if none is."""
        held = self._held.get(task_id)
        return held.assignment.run if held is not None and held.assignment.local else 0

    def may_run_again(self, task_id: str) -> bool:
        """Whether nothing is left to do for a task that has stopped: a local one may be put for another run."""
        held = self._held.get(task_id)
        return held is None or (held.released and not held.removed)

    @property
    def operations(self) -> Operations:
        """What was done so far, in counts, for the metrics."""
        return self._operations

    def health_log(self, task_id: str) -> HealthLog | None:
        """Return the results of a task's health check, also after its exit; None if the task is not held."""
        held = self._held.get(task_id)
        return None if held is None else held.health_log

    def is_live(self, task_id: str) -> bool:
        """Whether the task is held and has not stopped: its log may still grow."""
        held = self._held.get(task_id)
        return held is not None and not held.status.state.is_stopped

    @contextmanager
    def frozen(self, task_id: str) -> Iterator[None]:
        """Hold nothing against a task that does not answer its checks meanwhile: whoever enters this freezes it."""
        self.freeze(task_id)
        try:
            yield
        finally:
            self.thaw(task_id)

    def freeze(self, task_id: str) -> None:
        """Ask a task no more how it is, until `thaw`."""
        if held := self._held.get(task_id):
            held.thawed = asyncio.Event()

    def thaw(self, task_id: str) -> None:
        held = self._held.get(task_id)
        if held is not None and held.thawed is not None:
            held.thawed.set()

    async def run(self) -> None:
        """Take over what a former worker left, then run tasks until cancelled. The tasks outlive it."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            self.vitals.group = group
            try:
                self._recover()
                self.recovered.set()
                group.create_task(self._draining.run())
                for executor in dict.fromkeys(self._executors.values()):
                    group.create_task(executor.run(_Ear(self, executor)))
                for held in list(self._held.values()):
                    self._poke(held)
                await asyncio.get_running_loop().create_future()
            finally:
                self._group = None

    def apply(self, changes: Changes) -> None:
        """Take in what the manager changed, or a user of local tasks."""
        for assignment in changes.put:
            held = self._held.get(assignment.id)
            if held is not None and assignment.run > held.assignment.run:
                assert self.may_run_again(held.id), "a run ends before the next one begins"
                held = None
            if held is None:
                self._admit(assignment)
            else:
                held.assignment = assignment
                held.removed &= held.status.state.is_stopped  # a user may have removed what is left of it
                self._wish_changed(held)
        for task_id in changes.removed:
            held = self._held.get(task_id)
            if held is not None and not held.removed:
                held.removed = True
                self._wish_changed(held)

    def drain(self, settled: int, busy: Iterable[str]) -> None:
        """Take in how far the endpoints are withdrawn everywhere, and which tasks still have connections."""
        self._draining.settle(settled, busy)

    def _admit(self, assignment: Assignment) -> None:
        """Begin to hold a task that this worker has no record of."""
        if assignment.row_state.is_stopped:
            return
        held = Held(assignment, TaskStatus(state=TaskState.ASSIGNED), self._boot_id, self._data_addr)
        self._held[assignment.id] = held
        if assignment.row_state >= TaskState.STARTING:
            held.status = TaskStatus(state=assignment.row_state)
            error = lost_without_memory(assignment.row_state)
            self._operations.settle_failure(Operation.START, held, error)
        self._wish_changed(held)

    def _wish_changed(self, held: Held) -> None:
        """Go by what is wanted of the task now: it may be another thing, or the same."""
        if held.is_withdrawn and held.withdrawn_s is None:
            held.withdrawn_s = self._clock.monotonic()
            held.interrupt()
            self._draining.add(held)
        elif not held.is_withdrawn:
            held.withdrawn_s = None
            self._draining.discard(held.id)
        held.retry_at_s = 0.0
        if held.status.state >= TaskState.READY:
            self._save_wish(held)
        self._poke(held)

    def _save_wish(self, held: Held) -> None:
        try:
            self._operations.save(held)
        except SwarmError as error:
            # The wish comes again with the next complete set; the task's own next step meets the full disk.
            _log.warning("task record not written", task=held.id, error=error.message)

    def _recover(self) -> None:
        """Hold what the journal has; whether its processes still run is told by the executors' inventories."""
        now_s, runs = self._clock.monotonic(), self._executors
        for record in self._journal.load():
            held = recovered(record, boot_id=self._boot_id, data_addr=self._data_addr, now_s=now_s, runs=runs)
            self._held[held.id] = held
            if held.withdrawn_s is not None:
                self._draining.add(held)
            if record.status.state.is_stopped:
                if not held.assignment.local:
                    self.reports.put(held.id, held.status)
            elif record.status.state >= TaskState.READY:
                self._operations.adopt(held)

    def inventory(self, executor: Executor, found: Mapping[str, Found]) -> None:
        """An executor tells all the processes it has: settles what is unknown, ends what nobody assigned."""
        for held in list(self._held.values()):
            if self._operations.executor(held) is executor and not held.status.state.is_stopped:
                self._match(held, found.get(held.id))
                self._poke(held)
        strays = [i for i in found if not self._is_known(i)]
        assert self._group is not None, "executors speak only while the runner runs"
        group = self._group
        for task_id in strays:
            group.create_task(self._strays.end(executor, task_id, ended=found[task_id].ended is not None))
        group.create_task(self._sweep(executor))

    async def _sweep(self, executor: Executor) -> None:
        try:
            with contained("sweep away what tasks have left behind"):
                await executor.sweep(self._is_known)
        except SwarmError as error:
            # The next inventory comes back to it.
            _log.warning("left-overs of tasks", error=error.message)

    def _is_known(self, task_id: str) -> bool:
        return task_id in self._held or task_id in self._strays or self.is_kept(task_id)

    def _match(self, held: Held, found: Found | None) -> None:
        """Settle what is held of a task with what its executor has; None: it has nothing of it."""
        if found is not None and found.ended is not None:
            self._note_exit(held, found.ended)
        elif found is not None:
            if held.process in (Process.UNKNOWN, Process.ABSENT):
                held.process = Process.RUNNING
                held.start_time = found.started.start_time
                if not held.status.pid:  # its start was under way, or has failed only as far as its host could say
                    state = max(held.status.state, TaskState.STARTING)
                    self._operations.publish(held, state=state, pid=found.started.pid)
                self.vitals.watch(held)
        elif held.process is Process.RUNNING or held.status.state == TaskState.RUNNING:
            problem = "exit status lost: nothing on this node knows its process any more"
            self._note_exit(held, Exit(None, self._clock.now(), problem=problem))
        elif held.process is Process.UNKNOWN:
            held.process = Process.ABSENT

    def exited(self, task_id: str, ended: Exit) -> None:
        """A process has ended."""
        self._strays.exited(task_id)
        held = self._held.get(task_id)
        if held is not None and not held.status.state.is_stopped:
            self._note_exit(held, ended)
            self._poke(held)

    def delayed(self, task_id: str, reason: str) -> None:
        """A task's preparation goes on, but something of it has to be tried again; or no more, without a reason."""
        if held := self._held.get(task_id):
            self._operations.delayed(held, reason)
            if held.failing_since_s is not None:
                self._timers.at(held.failing_since_s + GIVE_UP_S, lambda: self._operations.interrupt_if_late(held))

    def _note_exit(self, held: Held, ended: Exit) -> None:
        if held.process is not Process.EXITED:
            held.process = Process.EXITED
            held.ended = ended
        self.vitals.ask_no_more(held)

    def _acknowledged(self, task_id: str) -> None:
        held = self._held.get(task_id)
        if held is not None:
            held.acknowledged = True
            if held.removed:
                self._poke(held)

    def _tell_locally(self, task_id: str, status: TaskStatus) -> None:
        self.on_local(task_id, status)

    def _tell_of_service(self, task: Assignment, before: TaskStatus, after: TaskStatus | None) -> None:
        self.on_service(task, before, after)

    def _poke(self, held: Held) -> None:
        """Have the task take its next steps, unless it is at it or the runner is not running yet."""
        if not held.driving and self._group is not None:
            if self._next(held).operation is Operation.WAIT:
                return
            held.driving = True
            self._group.create_task(self._drive(held))

    def _next(self, held: Held) -> Step:
        """Return the next step, having set the timer if it is to wait."""
        if held.timer is not None:
            held.timer.cancel()
            held.timer = None
        following = step(held.facts(settled=self._draining.settled, busy=self._draining.busy), self._clock.monotonic())
        if following.operation is Operation.START and self._must_wait_for_predecessor(held):
            following = Step(Operation.WAIT, self._clock.monotonic() + PREDECESSOR_POLL_S)
        if following.operation is Operation.WAIT and following.until_s < NEVER:
            held.timer = self._timers.at(following.until_s, lambda: self._poke(held))
        return following

    def _must_wait_for_predecessor(self, held: Held) -> bool:
        """Return whether the task writes data while an earlier task of its slot is still stopping on this node.

        Managers order the two, unless they had given the earlier one up: its node was down, and has just come back.
        """
        task = held.assignment
        if task.local or held.status.state is not TaskState.READY or not writable_mounts(task.version.task):
            return False
        return any(
            other.is_withdrawn
            and other.process in (Process.RUNNING, Process.UNKNOWN)
            and (other.assignment.version.name, other.assignment.place) == (task.version.name, task.place)
            for other in self._held.values()
        )

    async def _drive(self, held: Held) -> None:
        try:
            while (operation := self._next(held).operation) is not Operation.WAIT:
                if operation is Operation.SIGNAL:
                    self.vitals.ask_no_more(held)
                try:
                    await self._operations.perform(operation, held)
                    held.failures = 0
                except SwarmError as error:
                    self._failed(operation, held, error)
                    continue
                self._after(operation, held)
                if operation is Operation.REMOVE:
                    return
        finally:
            held.driving = False

    def _failed(self, operation: Operation, held: Held, error: SwarmError) -> None:
        if self._operations.settle_failure(operation, held, error):
            held.failures += 1
            delay_s = full_jitter_s(held.failures, self._rng, base_s=RETRY_BASE_S, cap_s=RETRY_CAP_S)
            held.retry_at_s = self._clock.monotonic() + max(delay_s, 0.001)

    def _after(self, operation: Operation, held: Held) -> None:
        if operation is Operation.START and held.process is Process.RUNNING:
            self.vitals.ask_no_more(held)  # an inventory may have told of it before its start was answered
            self.vitals.watch(held)
        elif operation is Operation.RELEASE and held.assignment.local:
            self.on_released(held.id)
        elif operation is Operation.REMOVE:
            self._held.pop(held.id, None)
            self._draining.discard(held.id)
            self.reports.forget(held.id)
            if held.assignment.local:
                self.on_released(held.id)
            else:
                self.on_service(held.assignment, held.status, None)


def _nobody_listens(_task_id: str, _status: TaskStatus) -> None:
    """What `on_local` does until somebody sets it."""


def _nobody_looks(_task: Assignment, _before: TaskStatus, _after: TaskStatus | None) -> None:
    """What `on_service` does until somebody sets it: a service's task has another status, or is gone."""


def _nobody_waits(_task_id: str) -> None:
    """What `on_released` does until somebody sets it: a local task may be put again, or is gone."""


def _nobody_keeps(_task_id: str) -> bool:
    """What `is_kept` answers until somebody keeps containers that do not run."""
    return False


class _Ear:
    """What one executor tells the runner."""

    def __init__(self, runner: TaskRunner, executor: Executor) -> None:
        self._runner = runner
        self._executor = executor

    def inventory(self, found: Mapping[str, Found]) -> None:
        self._runner.inventory(self._executor, found)

    def exited(self, task_id: str, ended: Exit) -> None:
        self._runner.exited(task_id, ended)

    def delayed(self, task_id: str, reason: str) -> None:
        self._runner.delayed(task_id, reason)
