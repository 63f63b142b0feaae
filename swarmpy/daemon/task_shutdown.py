"""Task shutdown: asks the task host to stop all tasks, then cleans up what remains."""

from __future__ import annotations

import os
import socket

from swarmpy.daemon import cgroups, payloads
from swarmpy.daemon.child import STOP_GRACE_S
from swarmpy.daemon.state import TASKS_STOPPED
from swarmpy.linux import proc
from swarmpy.linux.json_lines import Connection, decode, log_line
from swarmpy.linux.json_request import RequestError

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable

    from swarmpy.daemon.child import ChildProcess
    from swarmpy.daemon.container_shutdown import ContainerShutdown
    from swarmpy.daemon.state import StateDirectory
    from swarmpy.linux.epoll_loop import Loop

TASKHOST_SOCKET = "taskhost.sock"
_POLL_INTERVAL_S = 0.02
_TIMEOUT_S = 2 * STOP_GRACE_S
_MAX_SWEEPS = 100


class TaskShutdown:
    """One-shot shutdown of all tasks: call `start`; the `done` callback runs when it has finished.

    A dead task host is restarted first, because only it knows the tasks. It stops them on request and exits; containers
    are stopped in parallel. Finally, processes that escaped their task's process group and were reparented to us are
    killed, the task cgroups are removed, and secrets and configs are deleted.
    """

    def __init__(
        self,
        loop: Loop,
        taskhost: ChildProcess,
        containers: ContainerShutdown,
        state: StateDirectory,
        done: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._taskhost = taskhost
        self._containers = containers
        self._path = state.run(TASKHOST_SOCKET)
        self._cgroups = state.run(cgroups.RECORD)
        self._payloads = os.path.join(state.path, payloads.DIRECTORY)
        self._marker = state.run(TASKS_STOPPED)
        self._done = done
        self._deadline_s = loop.monotonic() + _TIMEOUT_S
        self._connection: Connection | None = None
        self._notified_pid = 0
        self._task_host_finished = False
        self._sweeps = 0

    def start(self) -> None:
        """Start shutting down the task host and the containers."""
        try:
            os.close(os.open(self._marker, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
        except OSError as error:
            log_line(f"swarmpyd: cannot write {self._marker}: {error}")
        self._containers.start()
        self._taskhost.ensure_running()
        self._poll()

    def _poll(self) -> None:
        if self._task_host_finished and not self._taskhost.alive:
            if self._containers.is_finished:
                self._sweep()
            else:
                self._loop.call_later(_POLL_INTERVAL_S, self._poll)
            return
        if self._notified_pid and self._taskhost.pid != self._notified_pid:
            # The exit status is unknown if an earlier supervisor started the task host. In that case, check the task
            # host's socket file, which it removes only after it has finished its work.
            status = self._taskhost.last_status
            if status == 0 or (status is None and not os.path.exists(self._path)):
                self._taskhost.stop()
                self._task_host_finished = True
            # If the task host died before finishing, send the shutdown request again to its replacement.
            self._notified_pid = 0
        elif self._loop.monotonic() > self._deadline_s and not self._task_host_finished:
            log_line("swarmpyd: the task host did not stop its tasks in time; some may still be running")
            self._task_host_finished = True
            self._taskhost.stop()
        elif not self._notified_pid and self._connection is None and not self._task_host_finished:
            self._request_shutdown()
        self._loop.call_later(_POLL_INTERVAL_S, self._poll)

    def _request_shutdown(self) -> None:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            sock.connect(self._path)
        except OSError:
            sock.close()  # the task host is still starting; the next poll tries again
            return
        self._connection = Connection(self._loop, sock, self._on_response, self._on_close)
        self._connection.send({"op": "shutdown", "grace_s": STOP_GRACE_S})

    def _on_response(self, connection: Connection, line: bytes) -> None:
        try:
            response = decode(line)
        except RequestError as error:
            log_line(f"swarmpyd: the task host sent an invalid response: {error.message}")
            connection.close()
            return
        if response.get("ok") is True:
            self._notified_pid = self._taskhost.pid
        else:
            log_line(f"swarmpyd: the task host failed to stop its tasks: {response.get('error')}")

    def _on_close(self, _connection: Connection) -> None:
        self._connection = None

    def _sweep(self) -> None:
        """Kill leftover task processes as they are reparented to us, then remove cgroups and secret and config data."""
        remaining = proc.child_pids(os.getpid())
        groups = [] if remaining else cgroups.remove(self._cgroups)
        self._sweeps += 1
        if (remaining or groups) and self._sweeps <= _MAX_SWEEPS:
            for pid in remaining:
                proc.kill(pid)
            self._loop.call_later(_POLL_INTERVAL_S, self._sweep)
            return
        if remaining:
            log_line(f"swarmpyd: these processes could not be killed: {remaining}")
        if groups:
            log_line(f"swarmpyd: these cgroups could not be removed: {groups}")
        if problem := payloads.delete_all(self._payloads):
            log_line(f"swarmpyd: {problem}")
        self._done()
