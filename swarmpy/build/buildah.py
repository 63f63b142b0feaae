"""The program that builds: found, run, listened to, and ended when nobody wants its work any more."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from swarmpy.errors import precondition
from swarmpy.model.node import RUNC

Say = Callable[[bytes], Awaitable[None]]
_PROGRAM: Final = "buildah"
_ENDING_S: Final = 10.0
"""How long it may take to remove the containers of its steps."""
_PIECE_BYTES: Final = 64 * 1024


class Buildah:
    """An installed buildah. What it says while it works goes to `say`, or, without one, to where ours goes."""

    def __init__(self, environ: Mapping[str, str], say: Say | None = None) -> None:
        """
        Raises:
            SwarmError: FAILED_PRECONDITION, it is not installed.
        """
        program = shutil.which(_PROGRAM, path=environ.get("PATH"))
        if program is None:
            raise precondition("images are built by buildah, which is not installed: apt-get install buildah")
        self._program = program
        self._environ = _without_missing_logins(environ)
        if runc := shutil.which(RUNC, path=environ.get("PATH")):
            # By itself it takes crun if that is installed, also where crun refuses the machine's control groups.
            self._environ.setdefault("BUILDAH_RUNTIME", runc)
        self._say = say

    async def work(self, *arguments: str) -> None:
        """Run it, and tell what it says.

        Raises:
            SwarmError: FAILED_PRECONDITION, it fails.
        """
        if self._say is None:
            async with self._running(arguments) as process:
                status, last = await process.wait(), ""
        else:
            async with self._running(arguments, PIPE, STDOUT) as process:
                last = await _told(process, self._say)
                status = await process.wait()
        if status:
            raise precondition(last or f"buildah has failed with status {status}: what it said above says why")

    async def answer(self, *arguments: str) -> str:
        """Return what it writes to standard output.

        Raises:
            SwarmError: FAILED_PRECONDITION, it fails.
        """
        async with self._running(arguments, PIPE, PIPE) as process:
            out, err = await process.communicate()
        if process.returncode:
            raise precondition(f"`buildah {arguments[0]}` has failed: {_last_line(err)}")
        return out.decode(errors="replace").strip()

    @contextlib.asynccontextmanager
    async def _running(
        self, arguments: Sequence[str], out: int | None = None, err: int | None = None
    ) -> AsyncIterator[asyncio.subprocess.Process]:
        """Run it as long as the block lasts."""
        process = await asyncio.create_subprocess_exec(
            self._program, *arguments, env=self._environ, stdout=out, stderr=err
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                await _end(process)


def _without_missing_logins(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without a DOCKER_CONFIG that nobody has logged in to: buildah insists on its file."""
    directory = environ.get("DOCKER_CONFIG")
    is_missing = directory and not Path(directory, "config.json").exists()
    return {name: value for name, value in environ.items() if not (is_missing and name == "DOCKER_CONFIG")}


async def _told(process: asyncio.subprocess.Process, say: Say) -> str:
    """Pass on what a process says until it ends; return its last line."""
    last = b""
    while process.stdout is not None and (piece := await process.stdout.read(_PIECE_BYTES)):
        last = piece
        await say(piece)
    return _last_line(last)


def _last_line(said: bytes) -> str:
    return said.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("Error: ")


async def _end(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.terminate()
        try:
            async with asyncio.timeout(_ENDING_S):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()
