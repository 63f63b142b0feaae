"""The interface between the task runner and the executors, and the exit results and signal names that it uses."""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.linux.signals import name_of, parse_signal
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.health.checks import HealthCheckConfig, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult


@dataclass(frozen=True, slots=True)
class TaskExitResult:
    """The exit of a task's process.

    `exit_code` is `-n` for signal n, or None if unknown, in which case `problem` explains why. For containers it is
    `128+n` as in Docker, with `by_signal` set, although a program can also exit with such a code itself.

    `at` is wall time in seconds. `oom_kills` counts the OOM kills in the task's cgroup. `oom_limit_bytes` is the memory
    limit at which they occurred, or 0. `last_output` is the last message on standard error.
    """

    exit_code: int | None
    at: float
    problem: str = ""
    oom_limit_bytes: int = 0
    last_output: str = ""
    by_signal: bool = False
    oom_kills: int = 0
    is_lost: bool = False

    @staticmethod
    def lost(at: float, problem: str) -> TaskExitResult:
        """Return the result for a process that the node has lost, as in a reboot. That is not the program's fault."""
        return TaskExitResult(None, at, problem, is_lost=True)


def signal_name(number: int) -> str:
    """Return `SIGTERM` for 15; `signal N` for a number without a name."""
    return name_of(number) or f"signal {number}"


def signal_number(text: str) -> int:
    """Parse a stop signal such as `SIGTERM`, `TERM`, `SIGRTMIN+3` or `15`. An empty string means SIGTERM.

    Raises:
        SwarmError: INVALID_ARGUMENT if there is no such signal.
    """
    if not text:
        return signal.SIGTERM
    if number := parse_signal(text):
        return number
    raise invalid(f"unknown signal {text!r}; use a name such as SIGINT, or a number")


@dataclass(frozen=True, slots=True)
class StartedProcess:
    """A started process. `start_time` (clock ticks since boot) guards against PID reuse.

    `hidden_files` is a warning about new files of the task's image that a volume hides; usually empty.
    """

    pid: int
    start_time: int
    hidden_files: str = ""


class MissingImageVolumesError(SwarmError):
    """A task cannot be prepared until the leader has replaced its anonymous volumes at `paths` with named volumes."""

    def __init__(self, paths: tuple[str, ...]) -> None:
        super().__init__(Code.UNAVAILABLE, f"the managers have not named the volume at {', '.join(paths)} yet")
        self.paths = paths


@dataclass(frozen=True, slots=True)
class ExistingTaskProcess:
    """A task process that an executor knows of: it is running, or has exited and is not cleaned up yet."""

    started: StartedProcess
    ended: TaskExitResult | None = None


class ExecutorListener(Protocol):
    """Receives an executor's process events. Its methods must not block or raise."""

    def inventory(self, found: Mapping[str, ExistingTaskProcess]) -> None:
        """Report all processes by task ID. Called after each (re)connection, before any `exited`."""

    def exited(self, task_id: str, ended: TaskExitResult) -> None:
        """Report a process exit. The same exit may be reported more than once."""

    def delayed(self, task_id: str, reason: str) -> None:
        """Report that a task's preparation is being retried because of `reason`, or has recovered if that is empty."""


class Executor(Protocol):
    """Runs the tasks of one runtime. Every method is idempotent and can be repeated after an interruption.

    Methods raise `SwarmError`. Retryable errors are retried later; others end the task.
    """

    async def run(self, listener: ExecutorListener) -> None:
        """Monitor the processes and report their events to `listener`, until cancelled."""

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        """Create everything the task needs except its process. Return its host ports.

        `held` lists the host ports that the task already has, which are reused.

        The call is cancelled if the task is withdrawn; `release` then cleans up.
        """

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        """Start the process of a prepared task."""

    async def find_shared_storage(self, assignment: Assignment) -> str:
        """Return why a prepared task may write to storage that other nodes can use too; empty if it does not."""

    async def reset(self, assignment: Assignment) -> None:
        """Clean up a task's exited process, so that `start` runs a new process. The task stays prepared."""

    async def name_image_volumes(self, assignment: Assignment) -> tuple[str, ...]:
        """Rename a started task's anonymous volumes to the named volumes that the leader has added at their paths.

        Return the paths whose volumes still need a name.
        """

    def stop_signal(self, assignment: Assignment) -> int:
        """Return the task's stop signal: the spec's, else the image's, else SIGTERM."""

    async def signal(self, task_id: str, number: int) -> bool:
        """Signal all of a process task's processes, or a container's init process. Return whether any existed."""

    def health_plan(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        """Return the task's health and readiness checks. A task without any is ready as soon as it runs."""

    async def probe(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], check: HealthCheckConfig
    ) -> ProbeResult:
        """Run a check once. It takes at most `check.timeout_s` while the task host or containerd is reachable.

        Raises:
            SwarmError: the node could not run the check. Without a health policy, only UNAVAILABLE is excused.
        """

    def reattach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        """Reattach to the ports and logs of a task that a previous worker prepared."""

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        """Release all resources of a stopped task except its logs and working directory."""

    async def remove(self, task_id: str) -> None:
        """Delete what remains of a stopped task: its working directory and logs."""

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Delete the leftovers of tasks for which `is_known` is false. Never raises.

        It is called each time the executor has reported its full list of processes.
        """
