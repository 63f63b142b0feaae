"""Start-up of load balancer child processes: how many to run, and when to start them."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from typing import Final

from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.util.clock import Clock

MAX_DEFAULT_PROCESSES: Final = 8
"""Cap on the default process count. At about this many, the single accepting process is saturated."""
POLL_INTERVAL_S: Final = 1.0
BUSY_CPU_FRACTION: Final = 0.5
_REAP_TIMEOUT_S: Final = 0.5
_COMMAND: Final = (*ISOLATED_PYTHON, "-m", "swarmpy.worker.dataplane.balancer_processes")


def default_process_count(cores: int) -> int:
    """Return the default number of load balancer processes under load: half the cores, leaving the rest for tasks."""
    return max(1, min(cores // 2, MAX_DEFAULT_PROCESSES))


async def wait_until_busy(clock: Clock, cpu_time_s: Callable[[], float], has_clients: Callable[[], bool]) -> None:
    """Wait until this process has clients and has used half a core for one second.

    `cpu_time_s` returns its CPU time.
    """
    while True:
        started_s, before_s = clock.monotonic(), cpu_time_s()
        await clock.sleep(POLL_INTERVAL_S)
        if has_clients() and cpu_time_s() - before_s >= BUSY_CPU_FRACTION * (clock.monotonic() - started_s):
            return


@contextlib.asynccontextmanager
async def child_process(sock: socket.socket, *, log_level: str, source: str) -> AsyncIterator[None]:
    """Run a child process on `sock`, and kill it on exit. The parent's copy of `sock` is closed.

    Raises:
        OSError: the process cannot be started.
    """
    with sock:
        # Avoid the event loop's subprocess API. It forks, which copies this process's page tables, and the endpoint
        # table can make those large.
        process = subprocess.Popen([*_COMMAND, log_level, source], stdin=sock.fileno())  # noqa: ASYNC220  # see above
    try:
        yield
    finally:
        process.kill()
        await _reap(process)


async def _reap(process: subprocess.Popen[bytes]) -> None:
    """Wait briefly to reap a killed process. After a timeout, `subprocess` reaps it during a later `Popen` call."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_REAP_TIMEOUT_S):
            while process.poll() is None:  # noqa: ASYNC110  # a thread that waits would slow each system call down
                await asyncio.sleep(0.005)
