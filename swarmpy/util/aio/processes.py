"""Child processes that are always stopped and reaped, also after an error, a timeout or a cancellation."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from swarmpy.linux import oom_score
from swarmpy.util.aio.cancellation import run_to_completion


async def run_process(
    *command: str | Path, timeout_s: float | None, stdin: bytes | None = None, stderr: int = PIPE, **options: Any
) -> CompletedProcess[bytes]:
    """Run a program to its end, and return its exit status and output. `options` are those of `spawn`.

    Raises:
        TimeoutError: the program ran for longer than `timeout_s`, and was stopped. This is an OSError too.
        OSError: the program cannot be started.
    """
    child = await spawn(*command, stdin=DEVNULL if stdin is None else PIPE, stdout=PIPE, stderr=stderr, **options)
    async with child as process, asyncio.timeout(timeout_s):
        output, errors = await process.communicate(stdin)
        return CompletedProcess(command, await process.wait(), output, errors)


async def spawn(
    *command: str | Path,
    stop_signal: signal.Signals | None = None,
    grace_s: float = 0.0,
    reap_timeout_s: float | None = None,
    is_node_process: bool = False,
    **options: Any,
) -> contextlib.AbstractAsyncContextManager[Process]:
    """Start a program, or raise OSError. Enter the result at once: `async with await spawn(...) as process`.

    When the block ends, the process's input is closed. If it has not finished, it gets `stop_signal`, if there is one,
    and is killed unless it exits within `grace_s`. With `start_new_session`, its whole process group is killed.

    Args:
        reap_timeout_s: how long to wait for a killed process, which may be blocked on a hung disk.
        is_node_process: whether the child inherits this process's OOM protection. Builds and backups must not.
        options: passed to `asyncio.create_subprocess_exec`.
    """
    process = await asyncio.create_subprocess_exec(*command, **options)
    if not is_node_process:
        oom_score.drop_protection(process.pid)

    async def stop() -> None:
        with contextlib.suppress(ProcessLookupError):
            if stop_signal is not None:
                process.send_signal(stop_signal)
        if grace_s and await _reap(process, grace_s):
            return
        with contextlib.suppress(ProcessLookupError):
            if options.get("start_new_session"):
                os.killpg(process.pid, signal.SIGKILL)
            else:
                process.kill()
        await _reap(process, reap_timeout_s)

    @contextlib.asynccontextmanager
    async def running() -> AsyncIterator[Process]:
        try:
            yield process
        finally:
            if process.stdin is not None:
                process.stdin.close()
            # After the process has exited, its children may still hold its output open.
            has_output = any(pipe and not pipe.at_eof() for pipe in (process.stdout, process.stderr))
            if process.returncode is None or has_output:
                await run_to_completion(stop())

    return running()


async def _reap(process: Process, timeout_s: float | None) -> bool:
    """Return whether the process exits in time. Its output is discarded, since `wait` blocks while a pipe is full."""
    try:
        await asyncio.wait_for(process.communicate(), timeout_s)
    except TimeoutError:
        return False
    return True
