"""Start ordering: a container starts after those whose namespaces it shares, even if all restart at once."""

from __future__ import annotations

import asyncio

from swarmpy.model.container import ContainerConfig
from swarmpy.worker.containers.keeper import START_WITHIN_S, ContainerManager
from swarmpy.worker.containers.networks import linked
from swarmpy.worker.containers.record import ContainerRecord


def comes_back(record: ContainerRecord | None) -> bool:
    """Return whether a container is starting or restarting."""
    if record is None:
        return False
    return (
        record.starts_again or record.next_run_at > 0.0 or (record.is_live and record.wanted and not record.is_running)
    )


async def until_back(keeper: ContainerManager, config: ContainerConfig) -> None:
    """Wait for starting containers that this one shares a namespace with or links to, up to the start timeout."""
    others = {config.task.neighbour, config.fitting.pid_of, config.fitting.ipc_of, *linked(config)} - {""}
    for other in sorted(others):
        try:
            async with asyncio.timeout(START_WITHIN_S):
                await keeper.until(other, lambda other=other: not comes_back(keeper.records.get(other)))  # type: ignore[misc]  # bound at once
        except TimeoutError:
            return  # the subsequent start reports the error
