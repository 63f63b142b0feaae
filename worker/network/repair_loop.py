"""The loop that restores a node's nftables tables and rules after another program has changed them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Final

from swarmpy.util.clock import Clock, wait_with_timeout

REPAIR_INTERVAL_S: Final = 10.0
SETTLE_S: Final = 0.1
"""The delay before a deleted nftables table is repaired. A firewall may delete several tables, then load its own."""

RemovalWatch = Callable[[Callable[[], None]], AbstractContextManager[None]]


def watch_removals(on_removed: Callable[[], None]) -> AbstractContextManager[None]:
    """Return a context manager that calls `on_removed` whenever an nftables table on the host is deleted."""
    # Imported lazily, because a node without tables does not need it.
    from swarmpy.worker.machine.netfilter.table_watch import watch_table_removals

    return watch_table_removals(on_removed)


async def keep_repaired(
    repair: Callable[[], Awaitable[object]],
    wake: asyncio.Event,
    clock: Clock,
    is_needed: Callable[[], bool] = lambda: True,
    removals: RemovalWatch = watch_removals,
) -> None:
    """Call `repair` periodically, and soon after a table is deleted or `wake` is set, for as long as `is_needed`."""
    with removals(wake.set):
        wake.set()  # a table may have been deleted before the watch began
        while is_needed():
            await wait_with_timeout(clock, REPAIR_INTERVAL_S, wake.wait())
            if wake.is_set() and is_needed():
                await clock.sleep(SETTLE_S)
            wake.clear()
            await repair()
