"""Detection of OOM kills in running tasks, such as of a server's child process, which no exit reports."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmpy.clock import Clock
from swarmpy.worker.executor.cgroups import parse_oom_kills

INTERVAL_S: Final = 2.0


def read_machine_oom_kills() -> int | None:
    """Return how many processes the OOM killer has killed since boot, in any cgroup; None if that cannot be read."""
    try:
        text = Path("/proc/vmstat").read_text(encoding="ascii")
    except OSError:
        return None
    return parse_oom_kills(text) if "\noom_kill " in text else None


async def watch_oom_kills(
    clock: Clock, scan: Callable[[], None], read_total: Callable[[], int | None] = read_machine_oom_kills
) -> None:
    """Call `scan` at the start and after each OOM kill on the machine, until cancelled.

    One counter for the whole machine costs the same however many tasks there are, and works with both cgroup versions.
    Each change causes two scans, because the kernel updates that counter before the cgroup's.
    """
    earlier = deque[int | None]([None, None], maxlen=2)
    while True:
        await clock.sleep(INTERVAL_S)
        total = read_total()
        if total is None or total != earlier[0]:
            scan()
        earlier.append(total)
