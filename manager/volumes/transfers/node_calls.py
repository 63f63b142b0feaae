"""A transfer's calls to nodes, which go through tunnels."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path

from swarmpy.client.rsync_pass import RawCall, RsyncPass
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.model.storage.copy_check import CopyCheck
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.rpc.policy import PACKAGE


class TunneledNodeCalls:
    """Implements `NodeCalls` for the manager with this state directory.

    Args:
        open_tunnel: takes a node's id and a method name, and opens a tunnel for that call. Relayed volume data goes
            through this tunnel. If it went through the manager's own socket, like the other calls, each byte would
            cross the event loop three times.
    """

    def __init__(
        self, state_dir: Path, open_tunnel: Callable[[str, str], AbstractAsyncContextManager[RawCall]]
    ) -> None:
        self._open = partial(open_node_client, state_dir)
        self._open_tunnel = open_tunnel

    async def prepare(self, transfer: VolumeTransfer, versions: Sequence[ServiceVersion]) -> None:
        async with self._open(transfer.node_id) as node:
            await node.volume_data.prepare(transfer, versions)

    async def copy(self, transfer: VolumeTransfer, volume: str, changed_since: float, *, is_final: bool) -> float:
        async with self._open_pass(transfer) as rsync:
            return await rsync.copy(transfer, volume, changed_since, is_final=is_final)

    async def check(self, transfer: VolumeTransfer, volume: str, since: float, *, is_final: bool) -> CopyCheck:
        async with self._open_pass(transfer) as rsync:
            return await rsync.check(transfer, volume, since, is_final=is_final)

    @asynccontextmanager
    async def _open_pass(self, transfer: VolumeTransfer) -> AsyncIterator[RsyncPass]:
        async with (
            self._open_tunnel(transfer.old_node_id, f"{PACKAGE}VolumeData/Send") as sending,
            self._open_tunnel(transfer.node_id, f"{PACKAGE}VolumeData/Receive") as receiving,
        ):
            yield RsyncPass(sending, receiving)

    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]:
        async with self._open(transfer.node_id) as node:
            return await node.volume_data.swap(transfer)

    async def set_aside(self, transfer: VolumeTransfer) -> None:
        async with self._open(transfer.old_node_id) as node:
            await node.volume_data.set_aside(transfer)

    async def remove(self, node_id: str, volume: str) -> None:
        async with self._open(node_id) as node:
            await node.volumes.remove(volume)
