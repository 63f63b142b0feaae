"""The sources of a transfer's data, and the calls that a transfer makes to nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

import structlog

from swarmpy.errors import precondition
from swarmpy.model.storage.copy_check import CopyCheck
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.util.clock import Clock

MAX_LIVE_PASSES: Final = 3
SHORT_PASS_S: Final = 3.0
"""After a copy pass this short, so few changes remain that another pass would not shorten the tasks' downtime."""
MAX_FINAL_PASSES: Final = 3
"""The maximum number of copy passes once the tasks have stopped. Passes end as soon as the copy equals its source."""

_log: Final = structlog.get_logger()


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
    async def check(self, transfer: VolumeTransfer, volume: str, since: float, *, is_final: bool) -> CopyCheck: ...
    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]: ...
    async def set_aside(self, transfer: VolumeTransfer) -> None: ...
    async def remove(self, node_id: str, volume: str) -> None: ...


class MoveSource:
    """Copies volumes from their old node with rsync: a few times while the tasks run, and once after they have stopped.

    Each pass copies the files that have changed on the old node since the previous pass began. A check follows each
    pass. It takes the files that have changed on the new node since the previous check began, and compares their
    checksums on both nodes. So the first check reads everything while the tasks run, and the last check reads only
    recent writes. A new leader does not know those times, and starts again with all files.
    """

    def __init__(self, nodes: NodeCalls, clock: Clock) -> None:
        self._nodes, self._clock = nodes, clock
        self._checkpoints: dict[str, dict[str, tuple[float, float]]] = {}

    async def stage(self, transfer: VolumeTransfer) -> None:
        for _ in range(MAX_LIVE_PASSES):
            started_s = self._clock.monotonic()
            for volume in transfer.volumes:
                await self._copy_and_check(transfer, volume, is_final=False)
            if self._clock.monotonic() - started_s < SHORT_PASS_S:
                break

    async def finish(self, transfer: VolumeTransfer) -> None:
        for volume in transfer.volumes:
            await self._complete(transfer, volume)
        self._checkpoints.pop(transfer.id, None)

    async def discard(self, transfer: VolumeTransfer) -> None:
        self._checkpoints.pop(transfer.id, None)

    async def _complete(self, transfer: VolumeTransfer, volume: str) -> None:
        """Repeat the final pass until the copy equals its source. Raises FAILED_PRECONDITION if it never does."""
        for _ in range(MAX_FINAL_PASSES):
            check = await self._copy_and_check(transfer, volume, is_final=True)
            if not check.mismatches:
                return
            _log.warning("volume_copy_differs", volume=volume, files=check.mismatches, first=check.first_mismatch)
        others = f" and {check.mismatches - 1} more" if check.mismatches > 1 else ""
        raise precondition(
            f"after {MAX_FINAL_PASSES} attempts, the copy of volume {volume} still differs in {check.first_mismatch!r}"
            f"{others}: check the disks and rsync on both nodes, and that no process on node {transfer.old_node_name} "
            "writes to the volume"
        )

    async def _copy_and_check(self, transfer: VolumeTransfer, volume: str, *, is_final: bool) -> CopyCheck:
        checkpoints = self._checkpoints.setdefault(transfer.id, {})
        copied_at, checked_at = checkpoints.get(volume, (0.0, 0.0))
        copied_at = await self._nodes.copy(transfer, volume, copied_at, is_final=is_final)
        check = await self._nodes.check(transfer, volume, checked_at, is_final=is_final)
        checkpoints[volume] = copied_at, check.checkpoint
        return check


class UploadedSource:
    """The data source of an import. It does nothing, since the client has already filled the staging volume."""

    async def stage(self, transfer: VolumeTransfer) -> None:
        """Do nothing: the client has already uploaded the data."""

    async def finish(self, transfer: VolumeTransfer) -> None:
        """Do nothing: the uploaded data is already complete."""

    async def discard(self, transfer: VolumeTransfer) -> None:
        """Do nothing: this source starts no work that would have to be stopped."""
