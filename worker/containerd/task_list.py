"""Listing of containerd's tasks for callers that act on their status."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.types import Process, ProcessStatus

SHIM_RETRY_DELAY_S: Final = 0.5
SHIM_TIMEOUT_S: Final = 10.0
_log: Final = structlog.get_logger()

ListProcesses = Callable[[], Awaitable[Sequence[Process]]]
"""Returns the main process of each container."""


async def list_with_statuses(list_processes: ListProcesses, clock: Clock) -> Sequence[Process]:
    """List the containers' processes, retrying while any shim is unresponsive.

    containerd reports UNKNOWN if a shim times out on a busy machine, even for a container that has stopped. Callers
    must assume that a container is running if it still has that status after `SHIM_TIMEOUT_S`.
    """
    since_s = clock.monotonic()
    while True:
        processes = await list_processes()
        unresponsive = [process.container_id for process in processes if process.status is ProcessStatus.UNKNOWN]
        if not unresponsive:
            return processes
        if clock.monotonic() - since_s >= SHIM_TIMEOUT_S:
            _log.warning("container_shims_unresponsive", containers=unresponsive)
            return processes
        await clock.sleep(SHIM_RETRY_DELAY_S)
