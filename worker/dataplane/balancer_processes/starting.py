"""How many processes balance, from when on, and the start of a child."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from typing import Final

from swarmpy.clock import Clock
from swarmpy.daemon.settings import APART

MOST_UNASKED: Final = 8
"""About there the one process that accepts for all has no time left."""
LOOK_EVERY_S: Final = 1.0
BUSY_SHARE: Final = 0.5
_GONE_WITHIN_S: Final = 0.5
_COMMAND: Final = (*APART, "-m", "swarmpy.worker.dataplane.balancer_processes")


def usual_count(cores: int) -> int:
    """Return how many processes balance under load if nobody says: the other half of the cores is for the tasks."""
    return max(1, min(cores // 2, MOST_UNASKED))


async def until_busy(clock: Clock, used_s: Callable[[], float], has_clients: Callable[[], bool]) -> None:
    """Return once this process has clients, and has used half a core for a second; `used_s` is its processor time."""
    while True:
        began_s, before_s = clock.monotonic(), used_s()
        await clock.sleep(LOOK_EVERY_S)
        if has_clients() and used_s() - before_s >= BUSY_SHARE * (clock.monotonic() - began_s):
            return


@contextlib.asynccontextmanager
async def child_process(sock: socket.socket, *, log_level: str, source: str) -> AsyncIterator[None]:
    """Run a child on `sock`, which is closed here, and kill it at the end.

    Raises:
        OSError: it cannot be started.
    """
    with sock:
        # Not the event loop's own, which forks: that would copy the page tables of all endpoints.
        process = subprocess.Popen([*_COMMAND, log_level, source], stdin=sock.fileno())  # noqa: ASYNC220  # see above
    try:
        yield
    finally:
        process.kill()
        await _gone(process)


async def _gone(process: subprocess.Popen[bytes]) -> None:
    """Reap a killed process. One that takes long is left to `subprocess`, which does it at its next start."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_GONE_WITHIN_S):
            while process.poll() is None:  # noqa: ASYNC110  # a thread that waits would slow each system call down
                await asyncio.sleep(0.005)
