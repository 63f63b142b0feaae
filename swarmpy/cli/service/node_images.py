"""The search for an image on the nodes, which need no registry for an image that they have."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access import Role, is_granted
from swarmpy.model.node import Capability

if TYPE_CHECKING:
    from swarmpy.client import Client

NODE_TIMEOUT_S: Final = 2.0
MAX_ASKED_NODES: Final = 50


async def may_be_on_a_node(client: Client, image: str, *, if_forbidden: bool) -> bool:
    """Return False if every node says that it lacks an image, and `if_forbidden` for a user who may not ask them."""
    if not client.has_node and not is_granted((await client.users.whoami()).grants, Role.ADMIN, ""):
        return if_forbidden
    nodes = [one for one in await client.nodes.list() if Capability.CONTAINER in one.description.capabilities]

    async def may_have(node_id: str) -> bool:
        try:
            async with asyncio.timeout(NODE_TIMEOUT_S):
                await client.on_node(node_id).images.get(image)
        except SwarmError as error:
            return error.code is not Code.NOT_FOUND
        except TimeoutError:
            return True
        return True

    if not 0 < len(nodes) <= MAX_ASKED_NODES:
        return True
    return any(await asyncio.gather(*(may_have(node.id) for node in nodes)))
