"""Stops standalone containers at node shutdown, while the worker can still record their exit.

Do not move this module. A worker imports it only at shutdown, when an upgrade may already have replaced the files.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import structlog

from swarmpy.errors import SwarmError

if TYPE_CHECKING:
    from swarmpy.worker.standalone.api import ContainerApi

_log = structlog.get_logger()
MAX_GRACE_S: Final = 60.0
"""Upper limit on any container's stop grace period during node shutdown."""
KILL_TIMEOUT_S: Final = 5.0


async def stop_containers(api: ContainerApi) -> tuple[str, ...]:
    """Stop all containers, each with its own signal and grace period. Return the names of those that timed out."""
    manager = api.manager
    for record in tuple(manager.records.values()):
        if record.paused:
            try:
                await api.unpause(record.id)
            except SwarmError as error:
                _log.warning("unpause_before_shutdown_failed", container=record.id, error=error.message)
    stopping = manager.stop_all_for_shutdown(MAX_GRACE_S)
    try:
        async with asyncio.timeout(MAX_GRACE_S + KILL_TIMEOUT_S):
            for container in stopping:
                await manager.wait_until(container.id, lambda container=container: manager.is_idle(container.id))  # type: ignore[misc]  # the default argument binds the loop variable
    except TimeoutError:
        return tuple(container.name for container in stopping if not manager.is_idle(container.id))
    return ()
