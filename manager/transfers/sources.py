"""The sources of a transfer's data, and the calls that a transfer makes to nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from swarmpy.clock import Clock
from swarmpy.model.service import ServiceVersion
from swarmpy.model.volume_transfer import VolumeTransfer

MAX_LIVE_PASSES: Final = 3
SHORT_PASS_S: Final = 3.0
"""A pass that is this short has left so few changes that another one would not shorten the stop."""


class Source(Protocol):
    """Fills the staging volumes of one kind of transfer.

    Each method may be cancelled, and called again by the same leader or by the next. It raises SwarmError with the
    cause and its fix; UNAVAILABLE and DEADLINE_EXCEEDED are retried a few times.
    """

    async def stage(self, transfer: VolumeTransfer) -> None:
        """Fill the staging volumes on the transfer's node, while the tasks still run."""

    async def finish(self, transfer: VolumeTransfer) -> None:
        """Complete the staging volumes, now that the tasks have stopped."""

    async def discard(self, transfer: VolumeTransfer) -> None:
        """Stop whatever still uses the staging volumes of a transfer that has failed."""


class NodeCalls(Protocol):
    """The calls to nodes. `swarmpy/client/volume_data.py` implements and documents them."""

    async def prepare(self, transfer: VolumeTransfer, versions: Sequence[ServiceVersion]) -> None: ...
    async def copy(self, transfer: VolumeTransfer, volume: str, changed_since: float, *, is_final: bool) -> float: ...
    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]: ...
    async def set_aside(self, transfer: VolumeTransfer) -> None: ...
    async def remove(self, node_id: str, volume: str) -> None: ...


class MoveSource:
    """Copies volumes from their old node with rsync: a few times while the tasks run, and once after they have stopped.

    A file's size and modification time do not prove that it is unchanged: a write can fall into the same clock tick as
    the copy, or go through a memory map. So each pass compares the contents of all files that have changed since the
    previous pass began. A new leader does not know when that was, and compares them all.
    """

    def __init__(self, nodes: NodeCalls, clock: Clock) -> None:
        self._nodes, self._clock = nodes, clock
        self._checkpoints: dict[str, Mapping[str, float]] = {}

    async def stage(self, transfer: VolumeTransfer) -> None:
        for _ in range(MAX_LIVE_PASSES):
            started_s = self._clock.monotonic()
            self._checkpoints[transfer.id] = await self._copy(transfer, is_final=False)
            if self._clock.monotonic() - started_s < SHORT_PASS_S:
                break

    async def finish(self, transfer: VolumeTransfer) -> None:
        await self._copy(transfer, is_final=True)
        self._checkpoints.pop(transfer.id, None)

    async def discard(self, transfer: VolumeTransfer) -> None:
        self._checkpoints.pop(transfer.id, None)

    async def _copy(self, transfer: VolumeTransfer, *, is_final: bool) -> dict[str, float]:
        since = self._checkpoints.get(transfer.id, {})
        return {
            volume: await self._nodes.copy(transfer, volume, since.get(volume, 0.0), is_final=is_final)
            for volume in transfer.volumes
        }


class UploadedSource:
    """The source of an import, whose client has filled the staging volume before it stored the transfer."""

    async def stage(self, transfer: VolumeTransfer) -> None:
        """There is nothing to add."""

    async def finish(self, transfer: VolumeTransfer) -> None:
        """There is nothing to add."""

    async def discard(self, transfer: VolumeTransfer) -> None:
        """There is nothing to stop."""
