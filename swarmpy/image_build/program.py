"""A wrapper that runs an image builder, streams its output, and terminates it on cancellation."""

from __future__ import annotations

import asyncio
import signal
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import PurePath
from types import MappingProxyType
from typing import Final

from swarmpy.errors import precondition
from swarmpy.util.aio.processes import spawn

OutputCallback = Callable[[bytes], Awaitable[None]]
_TERMINATE_GRACE_S: Final = 10.0
"""The grace period after SIGTERM, in which a builder removes its build containers."""
_CHUNK_BYTES: Final = 64 * 1024
_NO_VARIABLES: Final[Mapping[str, str]] = MappingProxyType({})


class Program:
    """Runs the program at `path`. Its output goes to `on_output` or, without that, to our stdout and stderr."""

    def __init__(self, path: str, environ: Mapping[str, str], on_output: OutputCallback | None = None) -> None:
        self.name = PurePath(path).name
        self._path = path
        self._environ = environ
        self._on_output = on_output

    async def run(self, *arguments: str, environ: Mapping[str, str] = _NO_VARIABLES) -> None:
        """Run a command with additional environment variables, and stream its output.

        Raises:
            SwarmError: FAILED_PRECONDITION, the command fails.
        """
        if self._on_output is None:
            async with await self._spawn(arguments, environ) as process:
                status, last = await process.wait(), ""
        else:
            async with await self._spawn(arguments, environ, PIPE, STDOUT) as process:
                last = await _forward_output(process, self._on_output)
                status = await process.wait()
        if status:
            raise precondition(last or f"{self.name} failed with exit status {status}; see its output above")

    async def capture(self, *arguments: str) -> str:
        """Run a command and return its standard output.

        Raises:
            SwarmError: FAILED_PRECONDITION, the command fails.
        """
        async with await self._spawn(arguments, {}, PIPE, PIPE) as process:
            out, err = await process.communicate()
        if process.returncode:
            raise precondition(f"`{self.name} {arguments[0]}` failed: {_last_line(err)}")
        return out.decode(errors="replace").strip()

    async def _spawn(
        self, arguments: Sequence[str], environ: Mapping[str, str], out: int | None = None, err: int | None = None
    ) -> AbstractAsyncContextManager[asyncio.subprocess.Process]:
        command, env = (self._path, *arguments), {**self._environ, **environ}
        return await spawn(
            *command, stop_signal=signal.SIGTERM, grace_s=_TERMINATE_GRACE_S, env=env, stdout=out, stderr=err
        )


async def _forward_output(process: asyncio.subprocess.Process, on_output: OutputCallback) -> str:
    """Forward a process's output to `on_output` until EOF; return the last line."""
    last = b""
    while process.stdout is not None and (chunk := await process.stdout.read(_CHUNK_BYTES)):
        last = chunk
        await on_output(chunk)
    return _last_line(last)


def _last_line(output: bytes) -> str:
    return output.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("Error: ")
