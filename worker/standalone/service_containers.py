"""Stopping service containers and waiting for their exit. `ContainerManager` does this for standalone containers."""

from __future__ import annotations

import asyncio
import math
import signal
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from swarmpy.event_bus import EventBus
from swarmpy.model.spec.container import Container
from swarmpy.worker.assignments import AssignmentChanges
from swarmpy.worker.standalone.api import ContainerApi

_POLL_INTERVAL_S: Final = 0.02


async def wait_for_exit(events: EventBus, container: Container, *, removed: bool = False) -> int:
    """Wait for a container to exit and return its exit code.

    Args:
        container: its current state.
        removed: also wait until it has been removed.
    """
    ended, code = bool(container.state.finished_at), container.state.exit_code or 0
    if ended and not removed:
        return code
    async with aclosing(events.follow(0.0, 0.0)) as stream:
        async for event in stream:
            if event.id != container.id or event.action not in ("die", "destroy"):
                continue
            code = int(event.attributes.get("exitCode", code))
            if event.action == "destroy" or not removed:
                break
    return code


async def stop_service_container(
    api: ContainerApi, container: Container, number: int, grace_s: float = math.inf, *, restarts: bool = False
) -> None:
    """Send signal `number` to a service container, then SIGKILL after `grace_s`, and wait until it has exited.

    The service replaces the container, as if it had exited on its own. If `restarts` is set, this node restarts the
    same container, unless a manager replaces it first.
    """

    async def send(signum: int) -> None:
        api.manager.event_feed.publish_action(container, "kill", signal=str(signum))
        await api.containers.executor.signal(container.id, signum)

    api.runner.record_interruption(container.id, restarts=restarts)
    ended = asyncio.ensure_future(wait_for_exit(api.manager.event_feed.events, container))
    grace_timer = asyncio.ensure_future(api.clock.sleep(grace_s))
    try:
        await asyncio.sleep(0)  # subscribe to the exit event before sending the signal
        await send(number)
        await asyncio.wait((ended, grace_timer), return_when=asyncio.FIRST_COMPLETED)
        if not ended.done():
            await send(signal.SIGKILL)
        await ended
    finally:
        ended.cancel()
        grace_timer.cancel()


async def wait_until(api: ContainerApi, is_done: Callable[[], bool], timeout_s: float) -> bool:
    """Poll a condition on the task runner's state. Return whether it became true in time."""
    deadline_s = api.clock.monotonic() + timeout_s
    while not is_done():
        if api.clock.monotonic() >= deadline_s:
            return False
        await api.clock.sleep(_POLL_INTERVAL_S)
    return True


async def remove_service_container(api: ContainerApi, container: Container) -> None:
    """Clean up an exited service container.

    If a manager has acknowledged the exit, wait for the cleanup to finish. Otherwise return without waiting.
    """
    removal = asyncio.ensure_future(wait_for_exit(api.manager.event_feed.events, container, removed=True))
    try:
        await asyncio.sleep(0)  # subscribe to the event before triggering it
        api.runner.apply(AssignmentChanges(removed=(container.id,)))
        exists = api.runner.status(container.id) is not None  # false if the swarm has already removed it
        if exists and api.runner.reports.is_acknowledged(container.id):
            await removal
    finally:
        removal.cancel()
