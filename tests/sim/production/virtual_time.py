"""An event loop whose time jumps to the next timer whenever no task can run."""

from __future__ import annotations

import asyncio
import selectors

_MIN_SLEEP_S = 1e-8
"""asyncio runs a timer up to a nanosecond early, so a loop that waits for less would never let time pass."""


class _SkippingSelector(selectors.SelectSelector):
    now_s = 1000.0

    def select(self, timeout=None):
        assert timeout is not None, "all tasks wait for each other"
        self.now_s += timeout
        return []


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """It does no I/O, so a run depends on its seed alone."""

    def __init__(self) -> None:
        self._timeline = _SkippingSelector()
        super().__init__(self._timeline)

    def time(self) -> float:
        return self._timeline.now_s


class LoopClock:
    """A `Clock` that follows the running loop. Raise `skipped_s` to let its wall time jump ahead."""

    skipped_s = 0.0

    def now(self) -> float:
        return self.monotonic() + self.skipped_s

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(max(delay_s, _MIN_SLEEP_S) if delay_s > 0 else 0)
