"""Pure functions that derive a task's final state and status message from how it ended."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from swarmpy.util.units import human_bytes
from swarmpy.worker.executor.protocol import TaskExitResult, signal_name

_MAX_OUTPUT_LENGTH: Final = 200
_SIGNAL_EXIT_BASE: Final = 128
_MISSING_FILE_PATTERN: Final = re.compile(
    r"no such file|not found|(can't|cannot|unable to) (open|find|access)", re.IGNORECASE
)
_PORT_IN_USE_PATTERN: Final = re.compile(r"address already in use|EADDRINUSE", re.IGNORECASE)
_RELATIVE_PATH_PATTERN: Final = re.compile(r"[^-/\s][^\s./]*[./][^\s]*")


@dataclass(frozen=True, slots=True)
class TaskOutcome:
    """A final state with its message, its error and that error's reason."""

    state: TaskState
    message: str
    error: str = ""
    exit_code: int | None = None
    reason: Reason = Reason.NONE


@dataclass(frozen=True, slots=True)
class Eviction:
    """Why the node killed a task in order to keep memory or process IDs free."""

    reason: Reason
    error: str


def outcome_from_exit(
    *,
    ended: TaskExitResult | None,
    stopping: bool,
    unhealthy: str,
    reason: str,
    relative: Sequence[str] = (),
    port: int = 0,
    eviction: Eviction | None = None,
    is_interrupted: bool = False,
) -> TaskOutcome:
    """Return the final state of a task that reached at least ACCEPTED.

    Args:
        ended: how its process exited, or None if it never started.
        stopping: whether the worker had been stopping the task.
        unhealthy: the last health check output if the task was unhealthy, otherwise empty.
        reason: the manager's reason for stopping it.
        relative: the task's command, for a hint about missing files. Given only if the command ran in the task's own
            directory, which has none of the user's files.
        port: the host port that it was told to listen on, or 0.
        is_interrupted: whether a user had told its container to stop.
    """
    stopped = f"stopped: {reason}" if reason else "stopped"
    if ended is None:
        return TaskOutcome(TaskState.SHUTDOWN, f"{stopped} before it was started")
    if eviction is not None and ended.exit_code != 0:
        return TaskOutcome(TaskState.FAILED, "failed", eviction.error, ended.exit_code, eviction.reason)
    if (ended.oom_limit_bytes or ended.oom_kills) and ended.exit_code != 0:
        limit_bytes = ended.oom_limit_bytes
        cause = f"at limit {human_bytes(limit_bytes, ' ')}" if limit_bytes else "as its node ran out"
        error = f"out of memory: killed {cause}"
        return TaskOutcome(TaskState.FAILED, "failed", error, ended.exit_code, Reason.OUT_OF_MEMORY)
    if unhealthy:
        return TaskOutcome(TaskState.FAILED, "failed", f"unhealthy: {unhealthy}", ended.exit_code, Reason.UNHEALTHY)
    if stopping:
        return TaskOutcome(TaskState.SHUTDOWN, stopped, "", ended.exit_code)
    if ended.exit_code is None:
        code = Reason.TASK_LOST if ended.is_lost else Reason.NONE
        return TaskOutcome(TaskState.FAILED, "failed", ended.problem, reason=code)
    if ended.exit_code == 0:
        return TaskOutcome(TaskState.COMPLETE, "finished", "", 0, Reason.SIGNALLED if is_interrupted else Reason.NONE)
    message = format_exit_message(ended) + _hint(ended.last_output, relative, port)
    return TaskOutcome(TaskState.FAILED, "failed", message, ended.exit_code)


def format_exit_message(ended: TaskExitResult) -> str:
    """Return an error message with a process's exit code or signal and its last output."""
    code = ended.exit_code
    assert code is not None, "the exit code must be known"
    if code < 0:
        text = f"killed by signal {-code} ({signal_name(-code)})"
    elif ended.by_signal and code > _SIGNAL_EXIT_BASE:
        text = f"exited with code {code} ({signal_name(code - _SIGNAL_EXIT_BASE)})"
    else:
        text = f"exited with code {code}"
    # A program cannot react to SIGKILL, so its last line is not about its end.
    is_killed = code == -signal.SIGKILL or (ended.by_signal and code == _SIGNAL_EXIT_BASE + signal.SIGKILL)
    output = "" if is_killed else ended.last_output.strip()[:_MAX_OUTPUT_LENGTH]
    return f"{text}: {output}" if output else text


def _hint(output: str, command: Iterable[str], port: int) -> str:
    """Return a hint if the output shows a port conflict or a missing file, otherwise an empty string."""
    if port and _PORT_IN_USE_PATTERN.search(output):
        return f"; make it listen on $PORT ({port})"
    if _MISSING_FILE_PATTERN.search(output):
        for argument in command:
            if argument in output and _RELATIVE_PATH_PATTERN.fullmatch(argument):
                return f"; use --workdir to set the directory that contains {argument}"
    return ""


def outcome_from_error(error: SwarmError, state: TaskState) -> TaskOutcome:
    """Return a task's final state after a permanent error.

    It is REJECTED if the task had not reached STARTING or one of the node's programs is faulty, and otherwise FAILED.
    """
    is_rejected = state < TaskState.STARTING or error.reason is Reason.PROGRAM_FAULT
    final = TaskState.REJECTED if is_rejected else TaskState.FAILED
    return TaskOutcome(
        final, "rejected" if final == TaskState.REJECTED else "failed", error.message, reason=error.reason
    )


def no_record_error(state: TaskState) -> SwarmError:
    """Return the error for a task that the manager considers started but this node has no record of."""
    return SwarmError(
        Code.FAILED_PRECONDITION,
        f"lost: this node has no record of the task, which was {state.name.lower()};"
        " its state directory was wiped or damaged, or the machine went down",
        reason=Reason.TASK_LOST,
    )
