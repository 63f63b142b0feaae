"""`swarmpy service exec --all`: one command in many tasks, with each line of output labelled."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TextIO

from swarmpy.cli.output.raw import write_bytes
from swarmpy.cli.session import Session
from swarmpy.client.running_tasks import RunningTask
from swarmpy.client.sessions import Ended, Output
from swarmpy.client.task_access import TaskSession
from swarmpy.errors import SwarmError
from swarmpy.util.aio.cancellation import run_all

MAX_CONCURRENT_COMMANDS: Final = 32
MAX_LINE_BYTES: Final = 64 * 1024
"""An unfinished line is written once it is this long, so that memory stays bounded."""

StartCommand = Callable[[RunningTask], Awaitable[TaskSession]]


class PrefixedLineWriter:
    """Writes whole lines with a prefix, so that the output of several tasks does not mix within a line."""

    def __init__(self, stream: TextIO, label: str) -> None:
        self._stream = stream
        self._prefix = f"{label} | ".encode()
        self._partial = b""

    def write(self, data: bytes) -> None:
        *lines, self._partial = (self._partial + data).split(b"\n")
        write_bytes(self._stream, b"".join(b"%s%s\n" % (self._prefix, line) for line in lines))
        if len(self._partial) >= MAX_LINE_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the buffered partial line, if there is one, and end it with a newline."""
        if self._partial:
            self.write(b"\n")


async def exec_in_all(session: Session, targets: Sequence[RunningTask], start: StartCommand) -> int:
    """Run a command in every target, even if some fail, and return the highest exit code."""
    width = max(len(target.name) for target in targets)
    waiting = iter(sorted(targets, key=lambda target: target.task.slot_id))
    exit_codes: list[int] = []

    async def run_waiting() -> None:
        for target in waiting:
            ended = await _exec_in_one(session, target, start, target.name.ljust(width))
            exit_codes.append(1 if ended.exit_code is None else ended.exit_code)
            if exit_codes[-1]:
                session.warn(f"Error: {target.name}: {ended.error or f'exit code {ended.exit_code}'}")

    await run_all(run_waiting() for _ in range(min(len(targets), MAX_CONCURRENT_COMMANDS)))
    return max(exit_codes)


async def _exec_in_one(session: Session, target: RunningTask, start: StartCommand, label: str) -> Ended:
    out, err = PrefixedLineWriter(session.out, label), PrefixedLineWriter(session.err, label)
    ended = Ended(error="the connection to the node was lost")
    try:
        async with await start(target) as attachment:
            async for event in attachment.events():
                match event:
                    case Output(data=data, stderr=stderr):
                        (err if stderr else out).write(data)
                    case Ended():
                        ended = event
    except SwarmError as error:
        ended = Ended(error=error.message)
    out.flush()
    err.flush()
    return ended
