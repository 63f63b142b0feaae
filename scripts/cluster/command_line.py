"""Runs `swarmpy` CLI commands."""

from __future__ import annotations

import contextlib
import os
import re
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.cluster.forks import ForkedProcess
from swarmpy.util.aio.cancellation import wait_readable

CLI_BUG: Final = re.compile(
    r"^[^|\n]*(Traceback|Stack) \(most recent call last\)|swarmpy failed \(.*this is a bug", re.MULTILINE
)
"""Matches a stack trace, or the CLI's bug message. A trace after a `|` is only a task's quoted output."""
_KEEPALIVE_LINE: Final = re.compile(r"^\[\d+ s\] .*\n", re.MULTILINE)


@dataclass(frozen=True)
class Output:
    """The exit status and output of a CLI command. The status is negative if a signal killed it."""

    status: int
    out: str
    err: str


async def run(args: Sequence[str], environ: Mapping[str, str], *, stdin: bytes = b"") -> Output:
    """Run a CLI command and return its result. Cancellation kills the command."""
    with contextlib.ExitStack() as stack:
        streams = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(3)]
        streams[0].write(stdin)
        streams[0].seek(0)
        descriptors = [stream.fileno() for stream in streams]
        command = stack.enter_context(
            contextlib.closing(ForkedProcess([sys.executable, "-m", "swarmpy", *args], environ, descriptors))
        )
        await wait_readable(command.report.fileno())
        out, err = map(_read_output, descriptors[1:])
        reject_stack_traces(err)
        return Output(command.wait(), without_keepalives(out), err)


def without_keepalives(output: str) -> str:
    """Remove the keepalive lines that a command prints when idle, since they depend on the machine's load."""
    return _KEEPALIVE_LINE.sub("", output)


def reject_stack_traces(output: str) -> None:
    """Fail if the CLI has printed a stack trace, whatever its exit status. Call it in any helper that runs the CLI."""
    if CLI_BUG.search(output):
        raise AssertionError(f"the CLI printed a stack trace or reported a bug:\n{output}")


def _read_output(descriptor: int) -> str:
    """Read a whole file, regardless of the offset that the command left it at."""
    return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode()
