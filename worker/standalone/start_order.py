"""Start ordering: a container starts after those whose namespaces it shares, even if all restart at once."""

from __future__ import annotations

import asyncio

from swarmpy.model.spec.container import ContainerConfig
from swarmpy.worker.standalone.manager import START_TIMEOUT_S, ContainerManager
from swarmpy.worker.standalone.networks import linked_container_ids
from swarmpy.worker.standalone.record import ContainerRecord


def is_starting(record: ContainerRecord | None) -> bool:
    """Return whether a container is starting or restarting."""
    if record is None:
        return False
    return (
        record.starts_again or record.next_run_at > 0.0 or (record.is_live and record.wanted and not record.is_running)
    )


async def wait_for_dependencies(manager: ContainerManager, config: ContainerConfig) -> None:
    """Wait until a container's dependencies have finished starting, or one of them exceeds the start timeout.

    The dependencies are the containers that `config` links to or shares a namespace with.
    """
    others = {
        config.task.neighbour,
        config.host_config.pid_of,
        config.host_config.ipc_of,
        *linked_container_ids(config),
    } - {""}
    for other in sorted(others):
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                await manager.wait_until(other, lambda other=other: not is_starting(manager.records.get(other)))  # type: ignore[misc]  # the default argument binds the loop variable
        except TimeoutError:
            return  # the subsequent start reports the error
