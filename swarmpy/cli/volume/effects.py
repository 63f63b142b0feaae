"""The effects of replacing a volume's data, for `volume restore` and `volume import`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.errors import Code, SwarmError
from swarmpy.model.storage.volume_transfer import TransferPlan

if TYPE_CHECKING:
    from swarmpy.client import Client


async def data_at_stake(client: Client, plan: TransferPlan) -> list[str]:
    """Describe what happens to each existing copy of a transfer's volumes. The list is empty if no copy exists."""
    transfer, node_ids = plan.transfer, {node.id for node in await client.nodes.list()}
    effects = [
        f"any files in {path} on node {transfer.node_name} are replaced, and kept there until you remove them"
        for path in transfer.directories.values()
    ]
    for volume in (name for name in transfer.volumes if name not in (*plan.missing, *transfer.directories)):
        if await may_have(client, transfer.node_id, volume):
            effects.append(
                f"the present data of {volume} on node {transfer.node_name} is replaced, and kept there under another "
                "name until you remove it"
            )
        is_left = not transfer.is_in_place and transfer.old_node_id in node_ids
        if is_left and await may_have(client, transfer.old_node_id, volume):
            effects.append(
                f"the present data of {volume} stays on node {transfer.old_node_name}, but no replica returns to it"
            )
    return effects


async def may_have(client: Client, node_id: str, volume: str) -> bool:
    """Return false only if the node confirms that it has no such volume."""
    try:
        await client.on_node(node_id).volumes.get(volume)
    except SwarmError as error:
        return error.code is not Code.NOT_FOUND
    return True
