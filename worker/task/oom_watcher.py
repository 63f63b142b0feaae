"""Detection of OOM kills that do not end a task, such as the kill of a server's child process."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.machine.kernel_files import find_value, read_file

INTERVAL_S: Final = 2.0


def read_machine_oom_kills() -> int | None:
    """Return how many processes the OOM killer has killed since boot, in any cgroup; None if that cannot be read."""
    return find_value(read_file("/proc/vmstat"), b"oom_kill ")


async def watch_oom_kills(
    clock: Clock,
    has_tasks: asyncio.Event,
    scan: Callable[[], None],
    read_total: Callable[[], int | None] = read_machine_oom_kills,
) -> None:
    """Call `scan` at the start and after each OOM kill on the machine while the node has tasks, until cancelled.

    One counter for the whole machine costs the same however many tasks there are, and works with both cgroup versions.
    Each change causes two scans, because the kernel updates the machine's counter before the cgroup's counter.
    """
    earlier = deque[int | None]([None, None], maxlen=2)
    while await has_tasks.wait():
        await clock.sleep(until_tick_s(clock, INTERVAL_S))
        total = read_total()
        if total is None or total != earlier[0]:
            scan()
        earlier.append(total)
