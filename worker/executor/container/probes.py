"""Commands run in a container beside its own, as health checks are: bounded in time and output."""

from __future__ import annotations

import asyncio
import hashlib
import os
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.brief_turns import BriefTurns
from swarmpy.worker.containerd.types import ProcessStatus
from swarmpy.worker.executor.container.failures import start_failure
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.parts import Tasks
from swarmpy.worker.health.checks import Check
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult, timed_out
from swarmpy.worker.oci.spec import exec_process

MOST_STARTS: Final = 16
BRIEF_S: Final = 5.0
_PREFIX: Final = "probe-"
_MOST_OUTPUT_BYTES: Final = 4096
_READ_BYTES: Final = 65536
_KILL_WITHIN_S: Final = 5.0
_AGAIN_S: Final = 0.01
_BACK_S: Final = 0.1
_TRIES: Final = 3


class _AwayError(SwarmError):
    """Nobody answered over a check: containerd was away, or the container's shim."""


@contextmanager
def heard(tasks: Path) -> Iterator[None]:
    """Have somebody at the outputs of the checks that a former worker was killed over.

    A shim that was told to start one waits there for a reader, and answers nothing about its container meanwhile.

    Args:
        tasks: the directory that has one for each task.
    """
    with ExitStack() as stack:
        for fifo in tasks.glob(f"*/exec/{_PREFIX}*/std*"):
            with suppress(OSError):  # its task is just being removed
                stack.callback(os.close, os.open(fifo, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC))
        yield


class Probes:
    """Runs the commands of health checks.

    A bounded number is begun at once, which is what costs the machine: those that hang hold up no other containers'.
    """

    def __init__(
        self, tasks: Tasks, end_group: Callable[[int], object], greet: Callable[[], Awaitable[object]]
    ) -> None:
        """
        Args:
            end_group: kills all processes of the group that one leads.
            greet: asks containerd itself for something, and no shim.
        """
        self._tasks = tasks
        self._greet = greet
        self._end_group = end_group
        self._starting = BriefTurns(MOST_STARTS, BRIEF_S)

    async def run(self, task_id: str, files: ContainerFiles, check: Check) -> ProbeResult:
        """Run a check's command once, as the container's own program runs.

        One over which containerd goes is run again, as that says nothing of the container.
        """
        spec = await asyncio.to_thread(files.spec)
        if spec is None:
            return ProbeResult(False, "the check could not be run: the container's spec is gone")
        process = exec_process(spec, check.argv)
        for _ in range(_TRIES - 1):
            with suppress(_AwayError):
                return await self._probe(task_id, files, check, process)
        try:
            return await self._probe(task_id, files, check, process)
        except _AwayError as error:  # containerd is there each time: it is the container's shim that does not answer
            return ProbeResult(False, f"the check could not be run: {error.message}")

    async def _probe(self, task_id: str, files: ContainerFiles, check: Check, process: dict[str, Any]) -> ProbeResult:
        # The same name each time: what a former worker left of it is found and ended before it runs again.
        exec_id = f"{_PREFIX}{hashlib.sha256(repr(check.argv).encode()).hexdigest()[:16]}"
        stdout, stderr = files.fifos(exec_id)
        output = _Output()
        try:
            output.listen(stdout)
            output.listen(stderr)
            try:
                result = await self._judge(task_id, exec_id, process, check, (str(stdout), str(stderr)))
            except _AwayError:
                # The shim goes on with what it was told, and opens the command's pipes perhaps only now.
                await self._until_back()
                await self._end(task_id, exec_id)
                raise
            # What the shim has yet to copy it copies before it forgets the command. A cancelled probe (the container
            # has ended, or the worker ends) leaves that to the container's end or to the next probe of this name.
            await self._end(task_id, exec_id)
            said = output.text()
        finally:
            output.close()
            files.remove_fifos(exec_id)
        return timed_out(check, said) if result.code == TIMED_OUT else replace(result, output=said or result.output)

    async def _judge(
        self, task_id: str, exec_id: str, process: dict[str, Any], check: Check, fifos: tuple[str, str]
    ) -> ProbeResult:
        try:
            async with self._starting.take() as turn, asyncio.timeout(check.timeout_s):
                await self._start(task_id, exec_id, process, fifos)
                turn.close()
                exited = await self._tasks.wait(task_id, exec_id)
        except TimeoutError:
            return timed_out(check)
        except SwarmError as error:
            if error.code is Code.UNAVAILABLE:
                raise _AwayError(error.code, error.message) from error
            return ProbeResult(False, f"the check could not be run: {start_failure(error).message}")
        said = f"the check exited with code {exited.status}" if exited.status else ""
        return ProbeResult(exited.status == 0, said, code=exited.status)

    async def _start(self, task_id: str, exec_id: str, process: dict[str, Any], fifos: tuple[str, str]) -> None:
        stdout, stderr = fifos
        while True:
            try:
                await self._tasks.exec(task_id, exec_id, process, stdout=stdout, stderr=stderr)
                break
            except SwarmError as error:
                if error.code is not Code.ALREADY_EXISTS:
                    raise
            # A former worker's, or the last one: a busy shim may refuse to forget what has only just ended.
            await self._end(task_id, exec_id)
            await asyncio.sleep(_AGAIN_S)
        await self._tasks.start(task_id, exec_id)

    async def _until_back(self) -> None:
        """Return once containerd answers."""
        while True:
            try:
                await self._greet()
            except SwarmError as error:
                if error.code is Code.UNAVAILABLE:
                    await asyncio.sleep(_BACK_S)
                    continue
            return

    async def _end(self, task_id: str, exec_id: str) -> None:
        """Kill the command if it still runs, and have the shim forget it; one that is gone is no error."""
        try:
            if await self._kill(task_id, exec_id):
                async with asyncio.timeout(_KILL_WITHIN_S):
                    await self._tasks.wait(task_id, exec_id)
            await self._tasks.delete_process(task_id, exec_id)
        except (SwarmError, TimeoutError):
            # The container has ended with all that ran in it, or the next probe of this name meets it again.
            return

    async def _kill(self, task_id: str, exec_id: str) -> bool:
        """Return whether there was something to kill; a command that was made and never started cannot be signalled."""
        try:
            process = await self._tasks.get(task_id, exec_id)
            if process.status is ProcessStatus.RUNNING and process.pid:
                self._end_group(process.pid)  # what a shell has started would go on without it
            return await self._tasks.kill(task_id, signal.SIGKILL, exec_id=exec_id)
        except SwarmError as error:
            if error.code is Code.FAILED_PRECONDITION:
                return False
            raise


class _Output:
    """What a command says, from its FIFOs, the first 4 KiB kept; the rest is read and dropped, so that it can go on."""

    def __init__(self) -> None:
        self._kept = bytearray()
        self._loop = asyncio.get_running_loop()
        self._open: list[int] = []

    def listen(self, fifo: Path) -> None:
        # Open for writing too, or it would end between two writers.
        descriptor = os.open(fifo, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        self._open.append(descriptor)
        self._loop.add_reader(descriptor, self._read, descriptor)

    def text(self) -> str:
        for descriptor in self._open:
            self._read(descriptor)
        return self._kept.decode("utf-8", "replace").strip()

    def close(self) -> None:
        for descriptor in self._open:
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
        self._open.clear()

    def _read(self, descriptor: int) -> None:
        try:
            data = os.read(descriptor, _READ_BYTES)
        except BlockingIOError:
            return
        self._kept += data[: _MOST_OUTPUT_BYTES - len(self._kept)]
