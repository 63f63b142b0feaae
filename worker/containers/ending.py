"""Stopping service containers and waiting for their exit. `Keeper` does this for standalone containers."""

from __future__ import annotations

import asyncio
import math
import signal
from contextlib import aclosing

from swarmpy.model.container import Container
from swarmpy.worker.assignments import Changes
from swarmpy.worker.containers.api import ContainerApi
from swarmpy.worker.events import Events


async def end_of_task(events: Events, container: Container, *, removed: bool = False) -> int:
    """Wait for a container to exit and return its exit code.

    Args:
        container: its current state.
        removed: also wait until it has been removed.
    """
    ended, code = bool(container.state.finished_at), container.state.exit_code or 0
    if ended and not removed:
        return code
    async with aclosing(events.follow(0.0, 0.0)) as happened:
        async for event in happened:
            if event.id != container.id or event.action not in ("die", "destroy"):
                continue
            code = int(event.attributes.get("exitCode", code))
            if event.action == "destroy" or not removed:
                break
    return code


async def end_task(api: ContainerApi, container: Container, number: int, grace_s: float = math.inf) -> None:
    """Send signal `number` to a service container, then SIGKILL after `grace_s`, and wait until it has exited.

    Its service replaces it, as if it had exited on its own.
    """

    async def send(wanted: int) -> None:
        api.keeper.news.done(container, "kill", signal=str(wanted))
        await api.containers.executor.signal(container.id, wanted)

    ended = asyncio.ensure_future(end_of_task(api.keeper.news.events, container))
    patience = asyncio.ensure_future(api.clock.sleep(grace_s))
    try:
        await asyncio.sleep(0)  # subscribe to the exit event before sending the signal
        await send(number)
        await asyncio.wait((ended, patience), return_when=asyncio.FIRST_COMPLETED)
        if not ended.done():
            await send(signal.SIGKILL)
        await ended
    finally:
        ended.cancel()
        patience.cancel()


async def forget_task(api: ContainerApi, container: Container) -> None:
    """Clean up an exited service container.

    Waits for the cleanup, unless a manager has not yet acknowledged the exit.
    """
    gone = asyncio.ensure_future(end_of_task(api.keeper.news.events, container, removed=True))
    try:
        await asyncio.sleep(0)  # subscribe to the event before triggering it
        api.runner.apply(Changes(removed=(container.id,)))
        is_there = api.runner.status(container.id) is not None  # false if the swarm has already removed it
        if is_there and api.runner.reports.is_acknowledged(container.id):
            await gone
    finally:
        gone.cancel()
