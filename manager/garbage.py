"""Keeps the garbage collector from going through what was restored at the start, such as a million rows,
and through the sessions of thousands of nodes again and again.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Final

from swarmpy.clock import Clock

LOOK_S: Final = 5.0
OBJECTS_A_SESSION: Final = 10


def set_aside() -> None:
    """Collect garbage, and leave out of later collections what lives now.

    Once, when what was restored is there: what of it dies later in a cycle is never found. With a million tasks each
    look at the whole would stop everything for 25 to 50 ms.
    """
    gc.collect()
    gc.freeze()


async def collect_by_size(sessions: Callable[[], int], clock: Clock) -> None:
    """Collect the more rarely the more sessions there are, until cancelled.

    Each waits with a few objects that its next message replaces. They outlive the usual collections of young objects,
    and so bring those of all objects about: with 5,000 sessions every few seconds, each long enough to lose the lead.
    """
    usual, *_ = gc.get_threshold()
    try:
        while True:
            gc.set_threshold(max(usual, OBJECTS_A_SESSION * sessions()))
            await clock.sleep(LOOK_S)
    finally:
        gc.set_threshold(usual)
