"""Rate-limited forwarding of pull and push progress events to a consumer that may be slow."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from swarmpy.clock import Clock
from swarmpy.errors import SwarmError
from swarmpy.worker.image.types import PullEvent, Watch

Result = TypeVar("Result")
PACE_S: Final = 0.05


async def told(
    work: Callable[[Watch], Awaitable[Result]], tell: Callable[[PullEvent], Awaitable[object]], clock: Clock
) -> Result:
    """Run `work` and return its result, forwarding its progress events to `tell`.

    Every stage is delivered in order, but updates for the same blob and stage are coalesced to the latest.
    """
    waiting: dict[tuple[str, str], PullEvent] = {}
    news = asyncio.Event()
    over = False

    def note(event: PullEvent) -> None:
        waiting[event.digest, event.stage] = event
        news.set()

    async def pass_on() -> None:
        while True:
            await news.wait()
            news.clear()
            while waiting:
                await tell(waiting.pop(next(iter(waiting))))
            if over:
                return
            await clock.sleep(PACE_S)

    failure: SwarmError | None = None
    async with asyncio.TaskGroup() as group:
        group.create_task(pass_on())
        try:
            result = await work(note)
        except SwarmError as error:
            failure = error
        finally:
            over = True
            news.set()
    if failure is not None:
        raise failure
    return result
