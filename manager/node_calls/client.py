"""The client with which a manager calls nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarmpy.client.client import Client
from swarmpy.client.node_client import NodeClient
from swarmpy.client.paths import sockets
from swarmpy.rpc.status import AUTOMATIC_KEY


class _ManagerClient(Client):
    """A client whose calls to nodes the audit log does not take for those of the local admin."""

    def on_node(self, ref: str) -> NodeClient:
        return NodeClient(ref, self._transport, self._call, (AUTOMATIC_KEY, b"1"))


@asynccontextmanager
async def open_node_client(state_dir: Path, node_id: str) -> AsyncIterator[NodeClient]:
    """Open a client for a node's API. Its calls go to this manager's own socket, and from there through a tunnel."""
    async with _ManagerClient(sockets(state_dir)) as client:
        yield client.on_node(node_id)
