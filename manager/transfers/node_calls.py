"""A transfer's calls to nodes. They go through this manager's own socket, and from there through tunnels."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from swarmpy.model.service import ServiceVersion
from swarmpy.model.volume_transfer import VolumeTransfer

if TYPE_CHECKING:
    from swarmpy.client.client import Client


class TunneledNodeCalls:
    """Implements `NodeCalls` for the manager with this state directory."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir

    async def prepare(self, transfer: VolumeTransfer, versions: Sequence[ServiceVersion]) -> None:
        async with self._connect() as client:
            await client.on_node(transfer.node_id).volume_data.prepare(transfer, versions)

    async def copy(self, transfer: VolumeTransfer, volume: str, changed_since: float, *, is_final: bool) -> float:
        async with self._connect() as client:
            sender, receiver = (client.on_node(one).volume_data for one in (transfer.old_node_id, transfer.node_id))
            return await sender.copy_to(receiver, transfer, volume, changed_since, is_final=is_final)

    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]:
        async with self._connect() as client:
            return await client.on_node(transfer.node_id).volume_data.swap(transfer)

    async def set_aside(self, transfer: VolumeTransfer) -> None:
        async with self._connect() as client:
            await client.on_node(transfer.old_node_id).volume_data.set_aside(transfer)

    async def remove(self, node_id: str, volume: str) -> None:
        async with self._connect() as client:
            await client.on_node(node_id).volumes.remove(volume)

    def _connect(self) -> Client:
        from swarmpy.client.client import Client  # only during a transfer
        from swarmpy.client.paths import sockets

        return Client(sockets(self._state_dir))
