"""Rate-limited forwarding of pull and push progress events to a consumer that may be slow."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock
from swarmpy.worker.image.types import ProgressCallback, PullEvent

Result = TypeVar("Result")
MIN_INTERVAL_S: Final = 0.05


async def run_with_progress(
    work: Callable[[ProgressCallback], Awaitable[Result]], send: Callable[[PullEvent], Awaitable[object]], clock: Clock
) -> Result:
    """Run `work` and return its result, forwarding its progress events to `send`.

    Every stage is delivered in order, but updates for the same blob and stage are coalesced to the latest.
    """
    pending: dict[tuple[str, str], PullEvent] = {}
    wakeup = asyncio.Event()
    finished = False

    def enqueue(event: PullEvent) -> None:
        pending[event.digest, event.stage] = event
        wakeup.set()

    async def forward() -> None:
        while True:
            await wakeup.wait()
            wakeup.clear()
            while pending:
                await send(pending.pop(next(iter(pending))))
            if finished:
                return
            await clock.sleep(MIN_INTERVAL_S)

    failure: SwarmError | None = None
    async with asyncio.TaskGroup() as group:
        group.create_task(forward())
        try:
            result = await work(enqueue)
        except SwarmError as error:
            failure = error
        finally:
            finished = True
            wakeup.set()
    if failure is not None:
        raise failure
    return result
