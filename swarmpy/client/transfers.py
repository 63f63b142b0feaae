"""Client calls that move, export and import the data of volumes on any node."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.model.storage.removed_volume import original_name
from swarmpy.model.storage.volume_transfer import TransferPlan, VolumeTransfer
from swarmpy.rpc.convert import from_proto
from swarmpy.util.ids import new_id

if TYPE_CHECKING:
    from swarmpy.api.v1.transfers_pb2_grpc import TransfersAsyncStub  # exists only in the type stubs
    from swarmpy.client.node_client import NodeClient

POLL_INTERVAL_S: Final = 0.25
LEADERLESS_TIMEOUT_S: Final = 120.0
"""How long `wait` tolerates managers that do not respond."""


class Transfers:
    """The admin calls that move, export and import local volumes (`client.transfers`).

    The managers carry out each transfer.
    """

    def __init__(self, stub: TransfersAsyncStub, call: Caller, on_node: Callable[[str], NodeClient]) -> None:
        self._stub = stub
        self._call = call
        self._on_node = on_node

    async def list(self, *, timeout_s: float | None = None) -> list[VolumeTransfer]:
        """Return the transfers in progress and the latest that have ended, oldest first."""
        response = await self._call(self._stub.ListTransfers, pb.ListTransfersRequest(), timeout_s)
        return [from_proto(transfer, VolumeTransfer) for transfer in response.transfers]

    async def plan_move(self, name: str, *, to_node: str = "", from_node: str = "") -> TransferPlan:
        """Return what `move` would do, or raise the error with which it would refuse."""
        request = pb.MoveVolumeRequest(name=name, to_node=to_node, from_node=from_node, dry_run=True)
        return _plan(await self._call(self._stub.MoveVolume, request))

    async def move(self, name: str, *, to_node: str = "", from_node: str = "") -> VolumeTransfer:
        """Start to move a volume to another node. Use `wait` for the outcome.

        The replicas that use the volume may write to other volumes. Those volumes are moved too.

        Args:
            to_node: by default, the managers choose a node.
            from_node: by default, the node with the volume's newest data.
        """
        request_id = self._call.request_id()
        request = pb.MoveVolumeRequest(request_id=request_id, name=name, to_node=to_node, from_node=from_node)
        return _plan(await self._call(self._stub.MoveVolume, request)).transfer

    async def export(self, name: str, *, node: str = "") -> AsyncGenerator[bytes]:
        """Yield a tar archive of a volume on `node`, by default the one with its newest data.

        The volume's tasks keep running, and the export fails if they change a file while it is read.
        """
        node = node or (await self._call(self._stub.LocateVolume, pb.LocateVolumeRequest(name=name))).node_id
        async with aclosing(self._on_node(node).volume_data.export(name)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def plan_import(self, name: str, *, node: str = "") -> TransferPlan:
        """Return what `import_` would do, or raise the error with which it would refuse."""
        transfer_id = new_id(self._call.random_bytes)
        request = pb.ImportVolumeRequest(name=name, node=node, transfer_id=transfer_id, dry_run=True)
        return _plan(await self._call(self._stub.ImportVolume, request))

    async def import_(self, name: str, archive: AsyncIterator[bytes], *, node: str = "") -> VolumeTransfer:
        """Upload a tar archive, which may be compressed, and start to replace a volume's data with its files.

        The previous data is kept. Use `wait` for the outcome.

        Args:
            node: by default, the node with the volume's newest data.
        """
        from swarmpy.util.archive.compression import decompress_stream

        plan = await self.plan_import(name, node=node)
        planned, target = plan.transfer, self._on_node(plan.transfer.node_id)
        await target.volume_data.import_(planned.id, name, plan.labels, decompress_stream(archive, "the archive"))
        return await self._start_import(planned)

    async def recover(self, kept: str, *, node: str) -> VolumeTransfer:
        """Start to give a volume that was set aside on `node` its former name again. Use `wait` for the outcome.

        If another volume has that name, its data is kept.

        Args:
            kept: the volume's present name, such as `db.replaced-ID` or `db.removed-until-TIME`.
        """
        if not (name := original_name(kept)):
            raise invalid(f"volume {kept} was not set aside: name a removed or replaced volume")
        planned = (await self.plan_import(name, node=node)).transfer
        await self._on_node(planned.node_id).volume_data.stage_recovery(planned.id, name, kept)
        return await self._start_import(planned)

    async def _start_import(self, planned: VolumeTransfer) -> VolumeTransfer:
        name, target = planned.volumes[0], self._on_node(planned.node_id)
        request = pb.ImportVolumeRequest(
            request_id=self._call.request_id(), name=name, node=planned.node_id, transfer_id=planned.id
        )
        try:
            return _plan(await self._call(self._stub.ImportVolume, request)).transfer
        except SwarmError as error:
            # Clean up only if the managers have refused the import. After any other error, they may have accepted it.
            if error.code is Code.FAILED_PRECONDITION:
                with contextlib.suppress(SwarmError):  # the first error is the one to report
                    await target.volumes.remove(planned.staging_name(name))
            raise

    async def adopt(self, names: Sequence[str], *, node: str) -> tuple[str, ...]:
        """Make the existing volumes `names` on `node` the data of the replicas that mount volumes with those names.

        Return those replicas. Nothing is copied or deleted. The call fails if one of the replicas is still running with
        its current data.
        """
        request = pb.AdoptVolumesRequest(request_id=self._call.request_id(), names=names, node=node)
        return tuple((await self._call(self._stub.AdoptVolumes, request)).replicas)

    async def cancel(self, name: str) -> VolumeTransfer:
        """Cancel the transfer of a volume. Tasks that already use the transferred data keep using that data."""
        request = pb.CancelTransferRequest(request_id=self._call.request_id(), name=name)
        return _plan(await self._call(self._stub.CancelTransfer, request)).transfer

    async def wait(self, transfer_id: str, on_change: Callable[[VolumeTransfer], None] | None = None) -> VolumeTransfer:
        """Return a transfer once it has ended. Its `error` is empty if it has succeeded."""
        previous = None
        while True:
            transfers = await self.list(timeout_s=LEADERLESS_TIMEOUT_S)
            if (transfer := next((transfer for transfer in transfers if transfer.id == transfer_id), None)) is None:
                raise not_found(f"there is no transfer {transfer_id}: see `swarmpy volume transfers`")
            if on_change is not None and transfer != previous:
                on_change(transfer)
            if transfer.has_ended:
                return transfer
            previous = transfer
            await self._call.clock.sleep(POLL_INTERVAL_S)


def _plan(response: pb.TransferResponse) -> TransferPlan:
    transfer = from_proto(response.transfer, VolumeTransfer)
    return TransferPlan(transfer=transfer, replicas=tuple(response.replicas), labels=dict(response.labels))
