"""A supervised child process: start, reattach, restart with backoff, stop."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import errno
import json
import os
import signal

from swarmpy.daemon.programs import which
from swarmpy.daemon.state import write_in_place
from swarmpy.linux import oom_score, proc, syscalls
from swarmpy.linux.epoll_loop import READ
from swarmpy.linux.json_lines import log_line
from swarmpy.linux.spawn import ForkedChild, ProgramSpec

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from swarmpy.linux.epoll_loop import Loop, Timer
    from swarmpy.linux.spawn import Spawner

EX_CONFIG = 78  # exit status of a child for which an immediate restart is pointless
# The delay before restarting a child that exited with EX_CONFIG. A retry can succeed: at boot, the node's address may
# not be configured yet.
FAILED_RETRY_DELAY_S = 30.0
STOP_GRACE_S = 10.0
BACKOFF_INITIAL_S = 0.1
BACKOFF_MAX_S = 5.0
BACKOFF_RESET_S = 10.0  # running this long resets the backoff
STABLE_S = 600.0  # running this long ends a series of crashes

STOPPED = "stopped"
RUNNING = "running"
WAITING = "waiting"  # in backoff
STOPPING = "stopping"
FAILED = "failed"


def next_delay_s(last_s: float, lived_s: float) -> float:
    """Return the next restart delay, given the previous delay and how long the process ran."""
    if last_s == 0.0 or lived_s >= BACKOFF_RESET_S:
        return BACKOFF_INITIAL_S
    return min(BACKOFF_MAX_S, last_s * 2)


class ChildProcess:
    """Keeps one process running while it is wanted. `on_gone` is called each time the process exits.

    `run_path` returns the path of a file in `run/`. `<name>.pid` identifies the running process for a later supervisor,
    and `<name>.error` holds its message if it exited with status 78. `stdout` and `stderr` are the paths of FIFOs for
    its output; by default it inherits ours. `niceness` is set if this process has the permission.

    A program without a path is looked up at each start. A running process is therefore left alone while its program is
    missing or has moved, and one that cannot start is retried until its program is installed again.
    """

    def __init__(
        self,
        name: str,
        argv: Sequence[str],
        environment: Mapping[str, str],
        *,
        loop: Loop,
        spawner: Spawner,
        run_path: Callable[[str], str],
        wall: Callable[[], float],
        on_gone: Callable[[], None],
        stdout: str | None = None,
        stderr: str | None = None,
        niceness: int | None = None,
    ) -> None:
        self.name = name
        self.state = STOPPED
        self.pid = 0
        self.last_status: int | None = None
        self._argv = list(argv)
        self._environment = environment
        self._loop = loop
        self._spawner = spawner
        self._run_path = run_path
        self._wall_clock = wall
        self._on_exit = on_gone
        self._stdout, self._stderr = stdout, stderr
        self._niceness = niceness
        self._forked: ForkedChild | None = None  # None for a reattached process
        self._pidfd = -1
        self._start_time = 0
        self._since_s = 0.0
        self._started_s = 0.0
        self._delay_s = 0.0
        self._restarts = self._crashes = 0
        self._last_exit = ""
        self._error = ""
        self._should_run = False
        self._timer: Timer | None = None

    @property
    def alive(self) -> bool:
        """Whether the process is running."""
        return self._pidfd >= 0

    @property
    def failure_reason(self) -> str:
        """The reason the process is not running: its own error message, or else its last exit status."""
        return self._error or self._last_exit

    def ensure_running(self) -> None:
        """Start the process and keep it running."""
        self._should_run = True
        if not self.alive:
            self._start()

    def start_once(self) -> None:
        """Start the process, and do not restart it."""
        self._start()
        if not self.alive:
            self.stop()

    def rename(self, name: str, argv: Sequence[str]) -> None:
        """Give the running process another name, and the command line with which it would be restarted."""
        old_path, path = self._run_path(f"{self.name}.pid"), self._run_path(f"{name}.pid")
        self.name, self._argv = name, list(argv)
        try:
            os.rename(old_path, path)
            write_in_place(path, json.dumps({"pid": self.pid, "start_time": self._start_time, "argv": argv}).encode())
        except OSError as error:
            log_line(f"swarmpyd: cannot write the PID file of {name}: {error.strerror}", "error")

    def stop(self) -> None:
        """Stop the process with SIGTERM, then SIGKILL after 10 s, and do not restart it."""
        self._should_run = False
        if self.alive:
            self._terminate()
        else:
            self._cancel_timer()
            self.state = STOPPED

    def disable_restart(self) -> None:
        """Do not restart the process when it exits."""
        self._should_run = False

    def detach(self) -> int:
        """Leave the running process to the next supervisor, and return a new pidfd for it."""
        self.disable_restart()
        return os.dup(self._pidfd)

    def restart(self) -> None:
        """Stop the process with SIGTERM, then SIGKILL after 10 s, and start it again immediately."""
        self._delay_s = 0.0
        if self.alive:
            self._terminate()
        else:
            self._cancel_timer()
            self.ensure_running()

    def set_command(self, argv: Sequence[str]) -> None:
        """Set the command line. If it has changed and the process is running, restart the process."""
        is_changed, self._argv = list(argv) != self._argv, list(argv)
        if is_changed and self.alive:
            self.restart()

    def reattach(self, *, any_command: bool) -> bool:
        """Reattach to the process that a previous supervisor started; return whether it was still there.

        The process is restarted if its command line has changed, unless `any_command` is set.
        """
        try:
            with open(self._run_path(f"{self.name}.pid"), encoding="utf-8") as file:
                record = json.load(file)
            pid, start_time, argv = int(record["pid"]), int(record["start_time"]), record["argv"]
        except (OSError, ValueError, KeyError, TypeError):
            return False
        pidfd = proc.open_verified_pidfd(pid, start_time)
        if pidfd is None:
            return False
        self._should_run = True
        self._watch(pid, start_time, pidfd)
        log_line(f"swarmpyd: reattached to {self.name}, pid {pid}", "info")
        if not any_command and not self._is_own_command(argv):
            self.restart()
        return True

    def _is_own_command(self, recorded: list[str]) -> bool:
        """Return whether a recorded command line equals the current one, which may omit the program's directory."""
        return bool(recorded) and self._argv in (recorded, [os.path.basename(recorded[0]), *recorded[1:]])

    def report(self) -> dict[str, object]:
        """Return this process's entry in the `status` response; `since` is a Unix timestamp."""
        return {
            "pid": self.pid or None,
            "state": self.state,
            "restarts": self._restarts,
            "crashes": self._recent_crashes(),
            "since": self._since_s,
            "last_exit": self._last_exit,
            "error": self._error,
        }

    def _recent_crashes(self) -> int:
        return self._crashes if self._loop.monotonic() - self._started_s < STABLE_S else 0

    def check(self) -> None:
        """Handle the process's exit, if it has exited."""
        if not self.alive:
            return
        if self._forked is None:
            status = proc.non_child_status(self._pidfd, self.pid, self._start_time)
            if status is not None or not proc.exists(self._pidfd):
                self._handle_exit(status)
        else:
            status = proc.peek_status(self.pid)
            if status is not None:
                self._handle_exit(status)

    def _start(self) -> None:
        self._cancel_timer()
        self._error = ""
        with contextlib.suppress(OSError):
            os.unlink(self._run_path(f"{self.name}.error"))
        try:
            program = ProgramSpec(self._resolve_command(), self._environment, stdout=self._stdout, stderr=self._stderr)
            program.oom_score_adj = oom_score.read(os.getpid()) or None
            forked = self._spawner.fork(program)
            try:
                record = {"pid": forked.pid, "start_time": forked.start_time, "argv": program.argv}
                write_in_place(self._run_path(f"{self.name}.pid"), json.dumps(record).encode())
            except OSError:
                forked.abandon()
                raise
        except OSError as error:
            self._started_s = self._loop.monotonic()
            previous, self._last_exit = self._last_exit, f"cannot start: {(error.strerror or str(error)).lower()}"
            if self._last_exit != previous:
                log_line(f"swarmpyd: {self.name}: {self._last_exit}", "error")
            self._schedule_restart()
            return
        if self._niceness is not None:
            with contextlib.suppress(PermissionError, ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, forked.pid, self._niceness)
        forked.release()
        self._forked = forked
        self._watch(forked.pid, forked.start_time, forked.pidfd)
        log_line(f"swarmpyd: started {self.name}, pid {forked.pid}", "info")

    def _resolve_command(self) -> list[str]:
        name, *arguments = self._argv
        path = name if "/" in name else which(name, self._environment)
        if not path:
            raise FileNotFoundError(errno.ENOENT, f"{name} is not installed")
        return [path, *arguments]

    def _watch(self, pid: int, start_time: int, pidfd: int) -> None:
        self.pid = pid
        self._start_time = start_time
        self._pidfd = pidfd
        self._since_s = self._wall_clock()
        self._started_s = self._loop.monotonic()
        self.state = RUNNING
        self._loop.add(pidfd, READ, self._on_pidfd_ready)

    def _on_pidfd_ready(self, _events: int) -> None:
        self.check()

    def _handle_exit(self, status: int | None) -> None:
        """Handle an exit: kill the process group, reap the process, and restart it if it is wanted."""
        self._cancel_timer()
        if self._forked is not None:
            # Kill before reaping: until then the process group ID cannot be reused.
            proc.kill_group(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
        self.last_status = status
        self._last_exit = self._describe_exit(status)
        # The exit status of a reattached process is often unknown.
        is_failure = self.state != STOPPING and status not in (0, None)
        self._crashes = self._recent_crashes() + 1 if is_failure else 0
        log_line(f"swarmpyd: {self.name}, pid {self.pid}: {self._last_exit}", "warning" if is_failure else "info")
        self._loop.remove(self._pidfd)
        os.close(self._pidfd)
        self.pid, self._pidfd = 0, -1
        # Keep the PID file: it is harmless, and it reserves disk space for the next PID file in case the disk fills up.
        was_stopping = self.state == STOPPING
        self.state = STOPPED
        if self._should_run:
            if status is not None and os.WIFEXITED(status) and os.WEXITSTATUS(status) == EX_CONFIG:
                self._fail()
            else:
                self._restarts += 1
                if was_stopping:
                    self._start()
                else:
                    self._schedule_restart()
        self._on_exit()

    def _describe_exit(self, status: int | None) -> str:
        description = proc.format_status(status)
        if self._forked is not None:
            outcome = self._forked.outcome()
            self._forked.close()
            self._forked = None
            if not isinstance(outcome, bool):
                description = outcome.message
        return description

    def _fail(self) -> None:
        self.state = FAILED
        try:
            with open(self._run_path(f"{self.name}.error"), encoding="utf-8", errors="replace") as file:
                self._error = file.read(4096).strip()
        except OSError:
            self._error = f"{self.name} failed to start and gave no reason; see the log"
        self._timer = self._loop.call_later(FAILED_RETRY_DELAY_S, self.ensure_running)

    def _schedule_restart(self) -> None:
        self.state = WAITING
        self._delay_s = next_delay_s(self._delay_s, self._loop.monotonic() - self._started_s)
        self._timer = self._loop.call_later(self._delay_s, self.ensure_running)

    def _terminate(self) -> None:
        if self.state == STOPPING:
            return
        self.state = STOPPING
        self.send_signal(signal.SIGTERM)
        self._cancel_timer()
        self._timer = self._loop.call_later(STOP_GRACE_S, lambda: self.send_signal(signal.SIGKILL))

    def send_signal(self, signum: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            syscalls.pidfd_send_signal(self._pidfd, signum)

    def _cancel_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None
