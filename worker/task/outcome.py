"""What a task's end means: its final state and the sentence that people read. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.worker.executor.exit import Exit, signal_name

_LONGEST_OUTPUT: Final = 200
_SIGNALLED: Final = 128
_MISSES: Final = re.compile(r"no such file|not found|(can't|cannot|unable to) (open|find|access)", re.IGNORECASE)
_TAKEN: Final = re.compile(r"address already in use|EADDRINUSE", re.IGNORECASE)
_FILE: Final = re.compile(r"[^-/\s][^\s./]*[./][^\s]*")
_UNITS: Final = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))


@dataclass(frozen=True, slots=True)
class Outcome:
    """A final state with its message and error."""

    state: TaskState
    message: str
    error: str = ""
    exit_code: int | None = None


def conclude(
    *,
    ended: Exit | None,
    stopping: bool,
    unhealthy: str,
    reason: str,
    relative: Sequence[str] = (),
    port: int = 0,
) -> Outcome:
    """Return the final state of a task that had got as far as ACCEPTED or further.

    Args:
        ended: how its process ended; None if there never was one.
        stopping: whether this worker had told it to stop, or was told to before it started.
        unhealthy: the last output of a health check that had failed for good; empty otherwise.
        reason: why the manager wanted it stopped.
        relative: its command, if it began in a directory of its own, where no file of the user is.
        port: the port of the node that it was given to listen on, 0 for none.
    """
    stopped = f"stopped: {reason}" if reason else "stopped"
    if ended is None:
        return Outcome(TaskState.SHUTDOWN, f"{stopped} before it was started")
    if ended.oom_limit_bytes and ended.exit_code != 0:
        error = f"out of memory: killed at limit {size_text(ended.oom_limit_bytes)}"
        return Outcome(TaskState.FAILED, "failed", error, ended.exit_code)
    if unhealthy:
        return Outcome(TaskState.FAILED, "failed", f"unhealthy: {unhealthy}", ended.exit_code)
    if stopping:
        return Outcome(TaskState.SHUTDOWN, stopped, "", ended.exit_code)
    if ended.exit_code is None:
        return Outcome(TaskState.FAILED, "failed", ended.problem)
    if ended.exit_code == 0:
        return Outcome(TaskState.COMPLETE, "finished", "", 0)
    sentence = exit_sentence(ended) + _hint(ended.last_output, relative, port)
    return Outcome(TaskState.FAILED, "failed", sentence, ended.exit_code)


def exit_sentence(ended: Exit) -> str:
    """Return how a process failed, with the last thing that it said."""
    code = ended.exit_code
    assert code is not None, "only a known exit has a sentence"
    if code < 0:
        text = f"killed by signal {-code} ({signal_name(-code)})"
    elif ended.by_signal and code > _SIGNALLED:
        text = f"exited with code {code} ({signal_name(code - _SIGNALLED)})"
    else:
        text = f"exited with code {code}"
    said = ended.last_output.strip()[:_LONGEST_OUTPUT]
    return f"{text}: {said}" if said else text


def _hint(said: str, command: Iterable[str], port: int) -> str:
    """Return what to do where a program could not have its port, or has not found a file; or an empty string."""
    if port and _TAKEN.search(said):
        return f"; have it listen on $PORT ({port})"
    if _MISSES.search(said):
        for word in command:
            if word in said and _FILE.fullmatch(word):
                return f"; --workdir says where {word} is"
    return ""


def failure(error: SwarmError, state: TaskState) -> Outcome:
    """Return the final state for an error that no retry mends: REJECTED before STARTING, FAILED after."""
    final = TaskState.REJECTED if state < TaskState.STARTING else TaskState.FAILED
    return Outcome(final, "rejected" if final == TaskState.REJECTED else "failed", error.message)


def size_text(size_bytes: int) -> str:
    """Return a size as people write it: `64 MiB`, `1.5 GiB`."""
    for unit, factor in _UNITS:
        if size_bytes >= factor:
            return f"{size_bytes / factor:.4g} {unit}"
    return f"{size_bytes} B"


def lost_without_memory(state: TaskState) -> SwarmError:
    """Return the error of a task that the manager knows as started and this node knows nothing of."""
    return SwarmError(
        Code.FAILED_PRECONDITION,
        f"lost: this node has no record of the task, which was {state.name.lower()};"
        " its state directory was wiped or damaged, or the machine went down",
    )
