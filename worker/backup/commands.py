"""The dump and restore commands of a backup policy, which run in a task's container."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from swarmpy.backup.restic.process import CHUNK_BYTES
from swarmpy.backup.restic.repository import Write
from swarmpy.errors import precondition
from swarmpy.reasons import Reason
from swarmpy.util.aio.cancellation import race
from swarmpy.util.units import format_duration
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.exec_process import ExecParams, execute
from swarmpy.worker.standalone.sessions import StdinChunk

MAX_DUMP_STALL_S = 3600.0
"""How long a dump may make no progress. The limit is long, since some commands write a file first and then print it."""
_MAX_ERROR_BYTES = 300
_HEADER_BYTES = 200
_TRAILERS = {
    b"-- PostgreSQL database cluster dump\n": b"-- PostgreSQL database cluster dump complete",
    b"-- PostgreSQL database dump\n": b"-- PostgreSQL database dump complete",
    b"-- MySQL dump ": b"-- Dump completed",
    b"-- MariaDB dump ": b"-- Dump completed",
}
"""The comment with which a dump program ends its output, by the comment with which it starts."""


async def run_dump(api: ContainerApi, task_id: str, command: tuple[str, ...], write: Write) -> None:
    """Pass the output of a dump command to `write`. Raises if the command fails, stalls or has no output."""
    size_bytes, progress_s, is_writing = 0, api.clock.monotonic(), False

    async def count_and_write(data: bytes) -> None:
        nonlocal size_bytes, progress_s, is_writing
        size_bytes, is_writing = size_bytes + len(data), True
        await write(data)
        progress_s, is_writing = api.clock.monotonic(), False

    async def raise_when_stalled() -> None:
        while (remaining_s := progress_s + MAX_DUMP_STALL_S - api.clock.monotonic()) > 0:
            await api.clock.sleep(remaining_s)
        limit = format_duration(MAX_DUMP_STALL_S)
        if is_writing:
            raise precondition(f"the backup target has accepted no data for {limit}: check its server")
        raise precondition(
            f"the dump command was stopped after {limit} without output: check whether it waits for a lock or for input"
        )

    dump = _run(api, "dump", ExecParams(task_id, command, hang_up=True), _no_input(), count_and_write)
    await race(dump, raise_when_stalled())
    if not size_bytes:
        raise precondition("the dump command succeeded without any output: make it write to standard output")


async def run_restore(
    api: ContainerApi, task_id: str, command: tuple[str, ...], dump: asyncio.StreamReader, size_bytes: int
) -> bool:
    """Feed a dump to a restore command. Raises unless the command takes all of it and succeeds.

    Return whether the dump is known to be cut short. psql loads such a dump without an error if it ends among rows.
    """
    remaining_bytes, recent = size_bytes, b""
    awaited: bytes | None = None

    async def chunks() -> AsyncIterator[StdinChunk]:
        nonlocal remaining_bytes, recent, awaited
        while chunk := await dump.read(CHUNK_BYTES):
            recent = recent[-_HEADER_BYTES:] + chunk
            if size_bytes - remaining_bytes < _HEADER_BYTES:
                awaited = next((last for first, last in _TRAILERS.items() if first in recent[:_HEADER_BYTES]), None)
            awaited = None if awaited is None or awaited in recent else awaited
            remaining_bytes -= len(chunk)
            yield StdinChunk(chunk)
        if remaining_bytes <= 0:  # otherwise restic has failed, and the command must not take the dump as complete
            yield StdinChunk(b"")

    await _run(api, "restore", ExecParams(task_id, command, stdin=True, hang_up=True), chunks(), _ignore)
    if remaining_bytes > 0:
        raise precondition("the restore command ended before it had read the dump: make it read standard input")
    return awaited is not None


async def run_check(api: ContainerApi, task_id: str, command: tuple[str, ...]) -> None:
    """Run a command that checks the server of a restore test. Raises if it fails."""
    await _run(api, "check", ExecParams(task_id, command, hang_up=True), _no_input(), _ignore)


async def _run(
    api: ContainerApi, what: str, params: ExecParams, stdin: AsyncIterator[StdinChunk], write: Write
) -> None:
    # The managers may run commands only in service tasks, not in standalone containers.
    if params.ref not in api.runner.assignments or not api.get(params.ref).service_id:
        raise precondition(f"the task for the {what} command is no longer on its node: try again")
    errors = b""

    async def send(stream: Stream, data: bytes) -> None:
        nonlocal errors
        if stream is Stream.STDOUT:
            await write(data)
        else:
            errors = (errors + data)[-_MAX_ERROR_BYTES:]

    result = await execute(api, params, stdin, _ignore, send)
    if result.error:
        raise precondition(f"the {what} command could not start: {result.error}")
    if result.exit_code != 0:
        # If the start of the output was cut off, drop the first word. It could be the tail of a password, which the
        # managers would fail to recognize and so would not mask.
        output = " ".join(errors.decode(errors="replace").split()[len(errors) == _MAX_ERROR_BYTES :])
        message = f"the {what} command exited with code {result.exit_code}{output and ': '}{output}"
        raise precondition(message, Reason.COMMAND_FAILED)


async def _no_input() -> AsyncIterator[StdinChunk]:
    yield StdinChunk(b"")


async def _ignore(*_: object) -> None:
    """Discard a command's output, or the report that it has started."""
