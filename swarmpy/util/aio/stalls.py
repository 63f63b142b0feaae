"""Detection of background work that hangs.

Code marks the blocks that must end, and may otherwise wait for as long as it likes:

    while True:
        await clock.sleep(60)     # idle, which is never a stall
        with working():
            for item in items:
                await handle(item)
                note_progress()   # a long block that keeps calling this is not stalled

The marks go to the `StallDetector` of the current context, which tasks inherit, so no function between a supervisor and
the work has to pass it on. Without a detector, they do nothing.

A detector counts its own ticks instead of reading a clock. Time in which the process does not run, because the machine
is suspended or overloaded, therefore counts as one tick at most.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, ParamSpec, TypeAlias, TypeVar

from swarmpy.util.aio.context import set_in_block

TICK_S: Final = 10.0

P = ParamSpec("P")
T = TypeVar("T")
Position: TypeAlias = Callable[[], int | None]
"""Returns a number that changes whenever the work advances, or None while it is idle."""


@dataclass(eq=False, slots=True)
class _Block:
    position: Position
    seen: int | None = None
    stalled_s: float = 0.0


class StallDetector:
    """Measures for how long the marked blocks of one activity have made no progress."""

    def __init__(self) -> None:
        self.blocks: set[_Block] = set()
        self.excuses = 0

    @property
    def stalled_s(self) -> float:
        return max((block.stalled_s for block in self.blocks), default=0.0)

    def receiving(self) -> AbstractContextManager[None]:
        """Receive the marks of the code in this block, and of the tasks that it starts."""
        return set_in_block(_current, self)

    def tick(self) -> None:
        """Call this every `TICK_S`."""
        for block in self.blocks:
            before, block.seen = block.seen, None if self.excuses else block.position()
            block.stalled_s = block.stalled_s + TICK_S if before is not None and before == block.seen else 0.0


_current: Final[ContextVar[StallDetector | None]] = ContextVar("stall_detector", default=None)


@contextmanager
def working(position: Position = int) -> Iterator[None]:
    """Mark a block that is stalled unless it ends, calls `note_progress`, or changes its `position`."""
    blocks, block = (_current.get() or StallDetector()).blocks, _Block(position)
    blocks.add(block)
    try:
        yield
    finally:
        blocks.remove(block)


def must_finish(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Decorate a coroutine function, so that each call runs in `working`."""

    @functools.wraps(function)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        with working():
            return await function(*args, **kwargs)

    return call


def note_progress() -> None:
    """Record that the current activity has advanced."""
    if (detector := _current.get()) is not None:
        for block in detector.blocks:
            block.seen, block.stalled_s = None, 0.0


@contextmanager
def excused() -> Iterator[None]:
    """Mark a wait that may be long, and whose progress cannot be seen. Something else must notice if it hangs."""
    detector = _current.get() or StallDetector()
    detector.excuses += 1
    try:
        yield
    finally:
        detector.excuses -= 1
