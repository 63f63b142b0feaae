"""Garbage collector tuning: avoids repeated scans of the restored rows and of thousands of node sessions."""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Final

from swarmpy.util.clock import Clock, until_tick_s

CHECK_INTERVAL_S: Final = 5.0
OBJECTS_PER_SESSION: Final = 10


def freeze_objects() -> None:
    """Collect garbage, then exclude all surviving objects from later collections.

    Call this once, after the store is restored: frozen objects that later become cyclic garbage are never freed.
    Without it, each full collection would pause the process for 25 to 50 ms at a million tasks.
    """
    gc.collect()
    gc.freeze()


async def scale_gc_threshold(sessions: Callable[[], int], clock: Clock) -> None:
    """Scale the garbage collection threshold with the number of sessions, until cancelled.

    Each idle session holds a few objects until its next message. They survive young-generation collections and so
    trigger full ones. With 5,000 sessions that would happen every few seconds, each time long enough to lose
    leadership.
    """
    default, *_ = gc.get_threshold()
    try:
        while True:
            gc.set_threshold(max(default, OBJECTS_PER_SESSION * sessions()))
            await clock.sleep(until_tick_s(clock, CHECK_INTERVAL_S))
    finally:
        gc.set_threshold(default)
