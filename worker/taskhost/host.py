"""The task host server. It handles requests, starts and exits, with one journal write per event loop iteration."""

# pathlib is avoided to save memory in this process.

from __future__ import annotations

import os
import signal
import time

from swarmpy.daemon.descriptor_store import DescriptorStore
from swarmpy.linux import proc
from swarmpy.linux.epoll_loop import READ
from swarmpy.linux.json_lines import Connection, LineServer, log_line
from swarmpy.linux.json_request import Request, RequestError
from swarmpy.worker.taskhost.exit_status import ExitStatusResolver
from swarmpy.worker.taskhost.outputs import OutputFifos
from swarmpy.worker.taskhost.probes import ProbeRunner
from swarmpy.worker.taskhost.programs import task_program
from swarmpy.worker.taskhost.table import Task, replay

TYPE_CHECKING = False  # avoids importing `typing` at run time, to save memory
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from swarmpy.linux.epoll_loop import Loop, Timer
    from swarmpy.linux.spawn import ForkedChild, Spawner
    from swarmpy.worker.taskhost.journal import Journal, Record

SOCKET = "taskhost.sock"
SUPERVISOR_SOCKET = "supervisor.sock"
JOURNAL_RETRY_S = 1.0
MAX_GRACE_S = 3600.0


class PendingTaskStart:
    """A task start in progress: the child is forked, but it is not yet known whether its exec succeeded."""

    __slots__ = ("held", "request", "signals", "task")

    def __init__(self, task: Task, held: ForkedChild, request: Request) -> None:
        self.task = task
        self.held = held
        self.request = request
        self.signals: list[int] = []  # requested during the start, delivered after it


class TaskParentProcess:
    """The parent process of the tasks. Call `start` with the journal's records, run the loop, then call `close`."""

    def __init__(
        self,
        loop: Loop,
        spawner: Spawner,
        journal: Journal,
        run_dir: str,
        boot_id: str,
        *,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._loop = loop
        self._spawner = spawner
        self._journal = journal
        self._boot_id = boot_id
        self._wall_clock = wall
        self._tasks: dict[str, Task] = {}
        self._starting: dict[str, PendingTaskStart] = {}
        self._forked: list[PendingTaskStart] = []  # in this iteration; journaled, then allowed to exec
        self._ended: list[Task] = []  # in this iteration; journaled, then reaped and reported
        self._pending_responses: list[Callable[[], None]] = []  # responses waiting for the journal write
        self._subscribers: set[Connection] = set()
        self._stopping = False
        self._retry: Timer | None = None
        self._probes = ProbeRunner(loop, spawner, journal, boot_id)
        self._exit_resolver = ExitStatusResolver(
            loop, os.path.join(run_dir, SUPERVISOR_SOCKET), self._on_status_resolved
        )
        self._outputs = OutputFifos(os.path.join(run_dir, "fifos"), os.path.join(os.path.dirname(run_dir), "tasks"))
        self._descriptor_store = DescriptorStore()  # sockets held for swarmpyd across its restarts
        self._socket_path = os.path.join(run_dir, SOCKET)
        self._server: LineServer | None = None

    def start(self, records: Iterable[Record]) -> None:
        """Reattach to running tasks, look up the exit status of dead ones, and start listening."""
        state = replay(records)
        self._tasks = state.tasks
        groups: set[int] = set()
        for task in self._tasks.values():
            if task.exited:
                continue
            if task.boot != self._boot_id:
                self._record_exit(task, None, self._wall_clock())
                continue
            pidfd = proc.open_verified_pidfd(task.pid, task.start_time)
            if pidfd is None:
                groups.add(task.pid)
                self._exit_resolver.add(task)
            else:
                self._watch(task, pidfd)
        groups |= self._probes.kill_orphans(state.probes)
        for pid in proc.find_leaderless_processes(groups) if groups else ():
            proc.kill(pid)
        self._outputs.refresh()
        self._loop.call_each_iteration(self._flush)
        self._flush()
        self._server = LineServer(self._loop, self._socket_path, self._handle, self._on_connection_closed)

    def close(self) -> None:
        """Release all resources, leaving the tasks running."""
        self._probes.close()
        if self._server:
            self._server.close()
        self._commit([])
        self._journal.close()

    def _handle(self, request: Request, connection: Connection) -> None:
        match request.op:
            case "start" | "start-in":
                self._start(request)
            case "signal":
                self._signal(request)
            case "list":
                request.respond_ok(tasks=[task.list_entry() for task in self._tasks.values()])
            case "hold":
                self._outputs.hold(request.get_str("id", longest=256))
                request.respond_ok()
            case "holds_run_fifos":
                request.respond_ok()
            case "keep":
                self._descriptor_store.store(request)
            case "kept":
                self._descriptor_store.fetch(request)
            case "keep_only":
                self._descriptor_store.retain(request)
            case "forget":
                self._forget(request)
            case "subscribe":
                self._subscribe(request, connection)
            case "exec" | "exec-in":
                self._probes.submit(request, connection)
            case "shutdown":
                grace_s = request.get_float("grace_s", 10.0, minimum=0.0, maximum=MAX_GRACE_S)
                request.respond_ok()
                self._shut_down(grace_s)
            case _:
                raise RequestError("invalid", f"unknown task host operation {request.op!r}")

    def _on_connection_closed(self, connection: Connection) -> None:
        self._subscribers.discard(connection)
        self._probes.drop(connection)

    def _start(self, request: Request) -> None:
        task_id = request.get_str("id", longest=256)
        if self._stopping:
            raise RequestError("unavailable", "the task host is stopping and cannot start tasks")
        if task_id in self._starting:
            raise RequestError("exists", f"task {task_id} is being started, pid {self._starting[task_id].task.pid}")
        if old := self._tasks.get(task_id):
            state = "has exited and is not yet forgotten" if old.exited else "runs"
            raise RequestError("exists", f"task {task_id} {state}, pid {old.pid}")
        program = task_program(request)
        self._outputs.hold(task_id)
        try:
            child = self._spawner.fork(program)
        except OSError as error:
            raise RequestError("failed", f"cannot fork for task {task_id}: {str(error.strerror).lower()}") from error
        task = Task(task_id, self._boot_id, child.pid, child.start_time, self._wall_clock())
        starting = PendingTaskStart(task, child, request)
        self._starting[task_id] = starting
        self._forked.append(starting)

    def _signal(self, request: Request) -> None:
        task_id = request.get_str("id", longest=256)
        signum = request.get_int("signal", minimum=0, maximum=signal.SIGRTMAX)
        if starting := self._starting.get(task_id):
            starting.signals.append(signum)
            request.respond_ok(delivered=True)
            return
        task = self._tasks.get(task_id)
        if task is None:
            raise RequestError("not_found", f"there is no task {task_id} here")
        request.respond_ok(delivered=self._deliver(task, signum))

    def _deliver(self, task: Task, signum: int) -> bool:
        # As long as the process group's leader exists, even as a zombie, the group ID cannot be reused.
        return task.pidfd >= 0 and proc.exists(task.pidfd) and proc.kill_group(task.pid, signum)

    def _forget(self, request: Request) -> None:
        task_id = request.get_str("id", longest=256)
        task = self._tasks.get(task_id)
        if task_id in self._starting or (task and not task.exited):
            raise RequestError("failed", f"task {task_id} is running; only an exited task can be forgotten")
        self._outputs.release(task_id)
        if task:
            del self._tasks[task_id]
            self._journal.enqueue({"kind": "forget", "id": task_id})
        self._pending_responses.append(request.respond_ok)

    def _subscribe(self, request: Request, connection: Connection) -> None:
        request.respond_ok()
        self._outputs.refresh()
        self._subscribers.add(connection)
        for task in self._tasks.values():
            if task.exited and task not in self._ended:
                connection.send(task.exit_notification())

    def _shut_down(self, grace_s: float) -> None:
        """Stop all tasks with SIGTERM, then SIGKILL after `grace_s`, and exit once they are gone."""
        self._stopping = True
        self._probes.close()
        self._signal_all(signal.SIGTERM)
        self._loop.call_later(grace_s, lambda: self._signal_all(signal.SIGKILL))

    def _signal_all(self, signum: int) -> None:
        for starting in self._starting.values():
            starting.signals.append(signum)
            if signum == signal.SIGKILL:
                proc.kill(starting.task.pid)  # it may be stuck before exec
        for task in self._tasks.values():
            self._deliver(task, signum)

    def _flush(self) -> None:
        """Write this loop iteration's changes to the journal before acting on them, so that a crash loses none."""
        forked, self._forked = self._forked, []
        ended, self._ended = self._ended, []
        responses, self._pending_responses = self._pending_responses, []
        records = [starting.task.start_record() for starting in forked]
        probes, probe_records = self._probes.take_forked()
        failure = self._commit([*records, *probe_records])
        for starting in forked:
            self._launch(starting, failure)
        for probe in probes:
            self._probes.launch(probe, recorded=failure is None)
        for task in ended:
            self._reap_and_notify(task)
        for respond in responses:
            respond()
        if self._journal.needs_compaction(len(self._tasks)):
            self._compact()
        if self._stopping and not self._starting and all(task.exited for task in self._tasks.values()):
            self._loop.stop()

    def _commit(self, records: list[Record]) -> str | None:
        """Write `records` and any pending records. Return an error message on failure."""
        if not records and (self._retry or not self._journal.has_pending):
            return None
        try:
            self._journal.commit(records)
        except OSError as error:
            if not self._retry:
                log_line(f"task host: cannot write its journal: {error}")
                self._retry = self._loop.call_later(JOURNAL_RETRY_S, self._allow_retry)
            return str(error.strerror).lower()
        return None

    def _allow_retry(self) -> None:
        self._retry = None  # `_flush` retries at the end of this iteration

    def _launch(self, starting: PendingTaskStart, failure: str | None) -> None:
        if failure is None:
            starting.held.release()
            self._loop.add(starting.held.fileno(), READ, lambda _events: self._on_exec_outcome(starting))
            return
        del self._starting[starting.task.id]
        starting.held.abandon()
        message = f"task {starting.task.id} was not started: cannot write the journal: {failure}"
        starting.request.respond_error("failed", message)

    def _on_exec_outcome(self, starting: PendingTaskStart) -> None:
        outcome = starting.held.outcome()
        if outcome is False:
            return
        task = starting.task
        del self._starting[task.id]
        self._loop.remove(starting.held.fileno())
        if outcome is True:
            starting.held.close()
            self._tasks[task.id] = task
            task.ours = True
            self._watch(task, starting.held.pidfd)
            starting.request.respond_ok(pid=task.pid, start_time=task.start_time)
            for signum in starting.signals:
                self._deliver(task, signum)
        else:
            starting.held.abandon()
            self._journal.enqueue({"kind": "forget", "id": task.id})
            starting.request.respond_error(outcome.code, outcome.message)

    def _watch(self, task: Task, pidfd: int) -> None:
        task.pidfd = pidfd
        self._loop.add(pidfd, READ, lambda _events: self._on_exit(task))

    def _on_exit(self, task: Task) -> None:
        """Handle the exit of a task's main process. It is reaped only after its status is journaled."""
        if task.ours:
            status = proc.peek_status(task.pid)
            if status is None:
                return
            self._loop.remove(task.pidfd)
            # Kill the process group first: once the exit is journaled, a restarted task host would not look for the
            # task's remaining processes.
            proc.kill_group(task.pid, signal.SIGKILL)
            self._record_exit(task, status, self._wall_clock())
        else:
            self._loop.remove(task.pidfd)
            # Kill the process group now. The task is another process's child, so it may be reaped at any moment, and
            # its group ID may then be reused.
            proc.kill_group(task.pid, signal.SIGKILL)
            self._exit_resolver.add(task)

    def _on_status_resolved(self, task: Task, status: int | None, at_s: float | None) -> None:
        self._record_exit(task, status, self._wall_clock() if at_s is None else at_s)

    def _record_exit(self, task: Task, status: int | None, at_s: float) -> None:
        task.mark_exited(status, at_s)
        self._journal.enqueue(task.exit_record())
        self._ended.append(task)

    def _reap_and_notify(self, task: Task) -> None:
        """Reap the task's main process and notify subscribers."""
        if task.ours:
            os.waitpid(task.pid, 0)
        if task.pidfd >= 0:
            os.close(task.pidfd)
            task.pidfd = -1
        for subscriber in list(self._subscribers):
            subscriber.send(task.exit_notification())

    def _compact(self) -> None:
        records: list[Record] = []
        for task in self._tasks.values():
            records.append(task.start_record())
            if task.exited:
                records.append(task.exit_record())
        records += [starting.task.start_record() for starting in self._starting.values()]
        try:
            self._journal.rewrite(records + self._probes.records())
        except OSError as error:
            log_line(f"task host: cannot compact its journal: {error}")
