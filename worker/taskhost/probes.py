"""Concurrent execution of probes: short commands whose exit code and output are returned to the client."""

from __future__ import annotations

import os
import signal

from swarmpy.linux import proc
from swarmpy.linux.epoll_loop import READ
from swarmpy.linux.json_request import RequestError
from swarmpy.worker.taskhost.programs import probe_program

TYPE_CHECKING = False  # avoids importing `typing` at run time, to save memory
if TYPE_CHECKING:
    from collections.abc import Mapping

    from swarmpy.linux.epoll_loop import Loop, Timer
    from swarmpy.linux.json_lines import Connection
    from swarmpy.linux.json_request import Request
    from swarmpy.linux.spawn import ForkedChild, Spawner
    from swarmpy.worker.taskhost.journal import Journal, Record

MAX_RUNNING = 1024  # high because most probes only wait; the worker limits the CPU-bound probes
MAX_OUTPUT_BYTES = 1 << 17
MAX_TIMEOUT_S = 3600.0
_READ_BYTES = 1 << 16


class Probe:
    """The state of one forked probe process."""

    __slots__ = (
        "connection",
        "held",
        "max_output",
        "output",
        "output_fd",
        "recorded",
        "request",
        "timed_out",
        "timer",
    )

    def __init__(
        self, request: Request, connection: Connection, held: ForkedChild, output_fd: int, max_output: int
    ) -> None:
        self.request = request
        self.connection = connection
        self.held = held
        self.output_fd = output_fd
        self.max_output = max_output
        self.output = bytearray()
        self.timed_out = False
        self.recorded = False
        self.timer: Timer | None = None


class ProbeRunner:
    """Runs a bounded number of probes at once. A probe is killed if its client disconnects."""

    def __init__(self, loop: Loop, spawner: Spawner, journal: Journal, boot_id: str) -> None:
        self._loop = loop
        self._spawner = spawner
        self._journal = journal
        self._boot_id = boot_id
        self._running: dict[int, Probe] = {}
        self._forked: list[Probe] = []
        self._closed = False

    def submit(self, request: Request, connection: Connection) -> None:
        """Fork the probe for an `exec` request.

        Raises:
            RequestError: the request is invalid, or too many probes are running.
        """
        if self._closed:
            raise RequestError("unavailable", "the task host is stopping and cannot run probes")
        if len(self._running) >= MAX_RUNNING:
            raise RequestError("busy", f"{MAX_RUNNING} probes are already running; try again later")
        self._fork(request, connection)

    def take_forked(self) -> tuple[list[Probe], list[Record]]:
        """Return the probes forked since the last call, and their journal records."""
        forked, self._forked = self._forked, []
        return forked, [self._record(probe) for probe in forked]

    def launch(self, probe: Probe, *, recorded: bool) -> None:
        """Let a forked probe run, even if it was not journaled: a full disk must not make every task unhealthy."""
        probe.recorded = recorded
        probe.held.release()

    def records(self) -> list[Record]:
        """Return the journal records of the running probes."""
        return [self._record(probe) for probe in self._running.values() if probe.recorded]

    def kill_orphans(self, orphans: Mapping[int, tuple[int, str]]) -> set[int]:
        """Kill a previous task host's probes. Return the process groups whose leader has already exited."""
        orphaned = set()
        for pid, (start_time, boot_id) in orphans.items():
            self._journal.enqueue({"kind": "probed", "pid": pid})
            if boot_id != self._boot_id:
                continue
            pidfd = proc.open_verified_pidfd(pid, start_time)
            if pidfd is None:
                orphaned.add(pid)
            else:
                proc.kill_group(pid, signal.SIGKILL)
                os.close(pidfd)
        return orphaned

    def drop(self, connection: Connection) -> None:
        """Kill the probes of a disconnected client."""
        for probe in self._running.values():
            if probe.connection is connection:
                _kill(probe)

    def close(self) -> None:
        """Kill and reap every probe."""
        self._closed = True
        self._forked.clear()
        for probe in list(self._running.values()):
            _kill(probe)
            status = os.waitid(os.P_PID, probe.held.pid, os.WEXITED | os.WNOWAIT)
            if status is not None:
                self._finish(probe, proc.wait_status(status))

    def _fork(self, request: Request, connection: Connection) -> None:
        timeout_s = request.get_float("timeout_s", minimum=0.001, maximum=MAX_TIMEOUT_S)
        max_output = request.get_int("max_output", 4096, minimum=0, maximum=MAX_OUTPUT_BYTES)
        output_fd, child_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            # Only our end should be non-blocking. Each end of a pipe has its own flag.
            os.set_blocking(child_fd, True)
            child = self._spawner.fork(probe_program(request, child_fd))
        except RequestError:
            os.close(output_fd)
            raise
        except OSError as error:
            os.close(output_fd)
            raise RequestError("failed", f"cannot fork for a probe: {str(error.strerror).lower()}") from error
        finally:
            os.close(child_fd)
        probe = Probe(request, connection, child, output_fd, max_output)
        self._running[child.pid] = probe
        self._forked.append(probe)
        probe.timer = self._loop.call_later(timeout_s, lambda: self._time_out(probe))
        self._loop.add(output_fd, READ, lambda _events: self._read(probe))
        self._loop.add(child.pidfd, READ, lambda _events: self._on_exit(probe))

    def _time_out(self, probe: Probe) -> None:
        probe.timed_out = True
        _kill(probe)

    def _read(self, probe: Probe) -> None:
        self._read_once(probe)

    def _read_once(self, probe: Probe) -> bool:
        """Return whether there may be more to read."""
        try:
            chunk = os.read(probe.output_fd, _READ_BYTES)
        except BlockingIOError:
            return False
        probe.output += chunk[: probe.max_output - len(probe.output)]
        if not chunk:
            self._loop.remove(probe.output_fd)
        return bool(chunk)

    def _on_exit(self, probe: Probe) -> None:
        status = proc.peek_status(probe.held.pid)
        if status is not None:
            self._finish(probe, status)

    def _finish(self, probe: Probe, status: int) -> None:
        """Reap an exited probe, release its resources and send the response."""
        pid = probe.held.pid
        if probe.timer:
            probe.timer.cancel()
        proc.kill_group(pid, signal.SIGKILL)
        while len(probe.output) < probe.max_output and self._read_once(probe):
            pass
        os.waitpid(pid, 0)
        del self._running[pid]
        if probe.recorded:
            self._journal.enqueue({"kind": "probed", "pid": pid})
        outcome = probe.held.outcome()
        self._loop.remove(probe.held.pidfd)
        self._loop.remove(probe.output_fd)
        os.close(probe.held.pidfd)
        os.close(probe.output_fd)
        probe.held.close()
        if not isinstance(outcome, bool):
            probe.request.respond_error(outcome.code, outcome.message)
            return
        code = os.waitstatus_to_exitcode(status)
        output = probe.output.decode("utf-8", "replace")
        probe.request.respond_ok(exit_code=code, timed_out=probe.timed_out, output=output)

    def _record(self, probe: Probe) -> Record:
        child = probe.held
        return {"kind": "probe", "pid": child.pid, "start_time": child.start_time, "boot": self._boot_id}


def _kill(probe: Probe) -> None:
    """Kill an unreaped probe's process group. Also kill its PID, since right after the fork it has no group yet."""
    proc.kill_group(probe.held.pid, signal.SIGKILL)
    proc.kill(probe.held.pid)
