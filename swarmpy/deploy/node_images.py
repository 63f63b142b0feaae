"""Looks for an image on the nodes. A node that already has an image does not need its registry."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Role, is_granted
from swarmpy.model.cluster.node import Capability

if TYPE_CHECKING:
    from swarmpy.client import Client

NODE_TIMEOUT_S: Final = 2.0
DIGEST_TIMEOUT_S: Final = 30.0
"""The timeout for asking a node for a tag's digest.

It is generous, because a service whose digest stays unknown moves to its tag's current image.
"""
MAX_ASKED_NODES: Final = 50


async def may_be_on_a_node(client: Client, image: str, *, if_forbidden: bool) -> bool:
    """Return False only if every node reports that it lacks the image.

    Return `if_forbidden` if the user may not query the nodes.
    """
    if not await _may_query_nodes(client):
        return if_forbidden
    nodes = await _container_nodes(client)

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
    return any(await asyncio.gather(*(may_have(node_id) for node_id in nodes)))


async def digests_on_nodes(client: Client, tag: str, node_ids: Collection[str] | None) -> set[str]:
    """Return the digests that a tag has on these nodes, or on all; empty unless every node can be queried."""
    if not await _may_query_nodes(client):
        return set()
    nodes = node_ids or await _container_nodes(client)

    async def digest_on(node_id: str) -> str | None:
        try:
            async with asyncio.timeout(DIGEST_TIMEOUT_S):
                return (await client.on_node(node_id).images.get(tag)).image.digest
        except SwarmError as error:
            return "" if error.code is Code.NOT_FOUND else None
        except TimeoutError:
            return None

    found = await asyncio.gather(*map(digest_on, nodes)) if len(nodes) <= MAX_ASKED_NODES else []
    return set() if None in found else set(filter(None, found))


async def _may_query_nodes(client: Client) -> bool:
    return client.has_node or is_granted((await client.users.whoami()).grants, Role.ADMIN, "")


async def _container_nodes(client: Client) -> list[str]:
    return [node.id for node in await client.nodes.list() if Capability.CONTAINER in node.description.capabilities]
