"""The effects of `node uninstall` on the swarm's services and their data."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from swarmpy.docker_json.timestamps import format_ago
from swarmpy.errors import Code, SwarmError, precondition

if TYPE_CHECKING:
    from swarmpy.client import Client


async def removal_effects(client: Client, node_id: str, *, with_data: bool) -> list[str]:
    """Describe which services stop if a node is removed, and what happens to volumes that exist only on that node."""
    try:
        node = await client.nodes.get(node_id)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
        message = "it is not a node of this swarm: select its context, or run `swarmpy swarm leave` there"
        raise precondition(message) from error
    effects = list(await client.nodes.impact(node_id))
    volumes = (await client.nodes.drain_impact(node_id)).volumes
    statuses = sorted(await client.backups.list(), key=lambda status: bool(status.schedule))
    own = (status for status in statuses if not status.source or status.node == node.name)
    latest = {status.source or status.volume: status.latest for status in own}
    fate = "will be deleted" if with_data else "stays on its host's disk, outside the swarm"
    for volume in volumes:
        point = latest.get(volume)
        backup = (
            f"its last backup was made {format_ago(point.created_at, time.time()).lower()}"
            if point
            else "it has no backup"
        )
        effects.append(f"volume {volume} on node {node.name} {fate}, and {backup}")
    if volumes:
        effects.append(f"to keep that data in the swarm, first run `swarmpy node drain --move-volumes {node.name}`")
    return effects
