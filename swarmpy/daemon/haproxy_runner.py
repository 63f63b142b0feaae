"""The processes of one HAProxy: the one that serves, its successor while it starts, and those that it has replaced.

The worker decides when HAProxy is replaced, and checks the successor; see `worker/edge/DESIGN.md`.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import os
import signal

from swarmpy.daemon import haproxy
from swarmpy.linux.json_request import RequestError

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable

    from swarmpy.daemon.child import ChildProcess
    from swarmpy.linux.epoll_loop import Loop
    from swarmpy.linux.json_request import Request

_FAILED_LIMIT_S = 10


class HaproxyRunner:
    """Runs HAProxy for as long as `config_path` exists, and replaces its process at the worker's request.

    Each process has a PID file, so that a later supervisor finds it. A replaced process is named
    `<name>-old-<deadline>-<pid>`, with the Unix time at which it is killed.

    Args:
        new_child: takes a name and a command line, and returns a child process that has not been started.
    """

    def __init__(
        self,
        name: str,
        config_path: str,
        new_child: Callable[[str, list[str]], ChildProcess],
        loop: Loop,
        wall: Callable[[], float],
    ) -> None:
        self._name, self._config_path = name, config_path
        self._directory = os.path.dirname(config_path)
        self._run_directory = os.path.dirname(self._directory)
        self._new_child, self._loop, self._wall_clock = new_child, loop, wall
        self.current = new_child(name, haproxy.command_line(config_path))
        self._successor = new_child(f"{name}-next", [])
        self._old: list[ChildProcess] = []
        self._error = ""

    @property
    def children(self) -> list[ChildProcess]:
        return [self.current, self._successor, *self._old]

    @property
    def is_configured(self) -> bool:
        return os.path.exists(self._config_path)

    def reattach(self) -> None:
        """Reattach to the processes that an earlier supervisor left running."""
        self.current.reattach(any_command=False)
        self._successor.reattach(any_command=True)
        self._successor.disable_restart()
        for file_name in os.listdir(self._run_directory):
            name = file_name.removesuffix(".pid")
            if name.startswith(f"{self._name}-old-") and name != file_name:
                child = self._new_child(name, [])
                child.reattach(any_command=True)
                self._keep_until(child, int(name.split("-")[-2]))
        self.forget_exited()

    def sync(self) -> None:
        """Start, restart or stop HAProxy to match its configuration file. A replacement in progress is abandoned."""
        self._abandon_successor()
        if argv := haproxy.command_line(self._config_path):
            self.current.set_command(argv)
            self.current.ensure_running()
        else:
            self.stop()

    def stop(self) -> None:
        for child in self.children:
            child.stop()

    def forget_exited(self) -> None:
        """Delete the PID files of the replaced processes that have exited."""
        for child in [child for child in self._old if not child.alive]:
            self._old.remove(child)
            self._delete(os.path.join(self._run_directory, f"{child.name}.pid"))

    def handle(self, request: Request) -> None:
        """Carry out one step of a replacement, and respond with the state of the processes."""
        request_file = os.path.join(self._directory, haproxy.REPLACE_REQUEST)
        try:
            match step := request.get_str("step"):
                case "request":
                    self._error = ""
                    if self.is_configured:
                        os.close(os.open(request_file, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
                case "start":
                    self._start_successor(request.get_str("sockets"))
                case "promote":
                    self._promote(request.get_str("admin_socket"))
                case "abandon":
                    self._error = request.get_str("error")
                    self._abandon_successor(_FAILED_LIMIT_S)
                case "restart":
                    self.sync()
                    self.current.restart()
                case "end":
                    pids = request.get_int_list("pids", minimum=1, maximum=1 << 30)
                    for child in (child for child in self._old if child.pid in pids):
                        child.send_signal(signal.SIGKILL)
                case "status":
                    pass
                case _:
                    raise RequestError("invalid", f"unknown step {step!r}")
        except OSError as error:
            raise RequestError("failed", f"cannot replace HAProxy: {error}") from error
        if step in ("promote", "abandon", "restart"):
            self._delete(request_file)
        request.respond_ok(
            pid=self.current.pid,
            old_pids=[child.pid for child in self._old if child.alive],
            successor_exit="" if self._successor.alive else self._successor.failure_reason,
            is_requested=self.is_configured and os.path.exists(request_file),
            error=self._error,
        )

    def _start_successor(self, sockets: str) -> None:
        """Start the successor. It gets the listening sockets from the UNIX socket `sockets`."""
        self._abandon_successor()
        directory, name = os.path.split(self._config_path)
        if not (argv := haproxy.command_line(os.path.join(directory, haproxy.SUCCESSOR_DIRECTORY, name))):
            raise RequestError("failed", "HAProxy's successor has no configuration")
        # With `-sf`, HAProxy makes the old process release its ports just before it binds them.
        self._successor.set_command([*argv, "-x", sockets])
        self._successor.start_once()

    def _promote(self, admin_socket: str) -> None:
        """Make the successor the current process.

        The configuration file changes in this same step, because `sync` restarts a process that does not match it.
        """
        if not self._successor.alive:
            raise RequestError("failed", f"HAProxy's successor has exited: {self._successor.failure_reason}")
        haproxy.install_staged_files(self._config_path)
        own_socket = os.path.join(self._directory, haproxy.SUCCESSOR_DIRECTORY, os.path.basename(admin_socket))
        os.rename(own_socket, os.path.join(self._directory, os.path.basename(haproxy.SOCKET)))
        self._retire(self.current, haproxy.FINISH_LIMIT_S)
        self.current, self._successor = self._successor, self._new_child(f"{self._name}-next", [])
        self.current.rename(self._name, haproxy.command_line(self._config_path))
        self.current.ensure_running()

    def _abandon_successor(self, limit_s: int = haproxy.FINISH_LIMIT_S) -> None:
        """Retire the successor. One that a dead worker has left behind is serving its share of the clients."""
        self._retire(self._successor, limit_s)
        self._successor = self._new_child(f"{self._name}-next", [])

    def _retire(self, child: ChildProcess, limit_s: int) -> None:
        """Have a process stop listening and finish its requests."""
        if not child.alive:
            child.stop()
            return
        deadline = int(self._wall_clock()) + limit_s
        child.send_signal(signal.SIGUSR1)
        child.rename(f"{self._name}-old-{deadline}-{child.pid}", [])
        self._keep_until(child, deadline)

    def _keep_until(self, child: ChildProcess, deadline: int) -> None:
        child.disable_restart()
        self._old.append(child)
        self._loop.call_later(min(max(deadline - self._wall_clock(), 0.0), haproxy.FINISH_LIMIT_S), child.stop)

    @staticmethod
    def _delete(path: str) -> None:
        with contextlib.suppress(OSError):  # a leftover file is harmless, as on a read-only disk
            os.unlink(path)
