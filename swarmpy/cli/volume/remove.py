"""Removal of a volume that was used by replicas which have just been removed.

A node deletes a task's container some time after `service rm`, `stack rm` or `service scale NAME=0` has returned, and
may not have heard of the command yet. Only the managers know that such a container is being removed.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from swarmpy.cli.flags.node import on_node
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import ModeKind, TaskState

if TYPE_CHECKING:
    from swarmpy.client import Client

RELEASE_TIMEOUT_S: Final = 60.0
"""How long a node may take to stop and remove the containers of tasks that are gone."""
RETRY_DELAY_S: Final = 0.2


async def remove_volume(client: Client, node: str | None, name: str, *, force: bool) -> None:
    """Delete a volume. If only the containers of removed replicas use it, wait until they are gone."""
    volumes = on_node(client, node).volumes
    try:
        await volumes.remove(name, force=force)
    except SwarmError as refusal:
        if refusal.code is not Code.FAILED_PRECONDITION:
            raise
        try:
            await _wait_for_release(client, node, name)
        except SwarmError as error:
            # The wait can fail, for example on a worker, whose socket does not reach the managers.
            raise refusal from error
        await volumes.remove(name, force=force)


async def _wait_for_release(client: Client, node: str | None, name: str) -> None:
    """Wait for the containers that use a volume to be removed.

    Stop waiting if one of them is not being removed, or if the timeout expires.
    """
    deadline_s = time.monotonic() + RELEASE_TIMEOUT_S
    while time.monotonic() < deadline_s and (users := (await on_node(client, node).volumes.get(name)).used_by):
        for container_id in users:
            if not await _is_being_removed(client, node, container_id):
                return
        await asyncio.sleep(RETRY_DELAY_S)


async def _is_being_removed(client: Client, node: str | None, container_id: str) -> bool:
    try:
        if not (service_id := (await on_node(client, node).containers.get(container_id)).service_id):
            return False
        service = (await client.services.get(service_id)).service
        task, _ = await client.tasks.get(container_id)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
        return True
    has_no_replicas = service.spec.mode.kind is ModeKind.REPLICATED and not service.desired_replicas
    return has_no_replicas or task.desired_state is TaskState.REMOVE
