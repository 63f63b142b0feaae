"""The calls to nodes that carry out a volume transfer.

Only `Transfers` and the leader use these calls; they are not a stable API.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.rpc.convert import fill

if TYPE_CHECKING:
    from swarmpy.api.v1.transfers_pb2_grpc import VolumeDataAsyncStub  # exists only in the type stubs

_CHUNK_BYTES: Final = 512 * 1024
_SLOW_TIMEOUT_S: Final = 3600.0
"""The timeout for calls that pull images or flush a disk."""
_IMPORT_TIMEOUT_S: Final = 24 * 3600.0


class VolumeData:
    """The calls that read and write the data of one node's volumes. `transfers.proto` describes them."""

    def __init__(self, stub: VolumeDataAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def prepare(self, transfer: VolumeTransfer, versions: Sequence[ServiceVersion] = ()) -> None:
        request = pb.PrepareTransferRequest(volumes=_volumes(transfer))
        for version in versions:
            image = request.images.add(reference=version.task.container.image, stack=version.labels.get(STACK_LABEL))
            if version.pull_auth is not None:
                fill(image.auth, version.pull_auth)
        await self._call(self._stub.Prepare, request, _SLOW_TIMEOUT_S)

    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]:
        return list((await self._call(self._stub.Swap, _volumes(transfer), _SLOW_TIMEOUT_S)).kept)

    async def set_aside(self, transfer: VolumeTransfer) -> None:
        await self._call(self._stub.SetAside, _volumes(transfer))

    def export(self, name: str) -> AsyncGenerator[bytes]:
        return self._call.stream(lambda: self._stub.Export(pb.ExportVolumeRequest(name=name)), lambda chunk: chunk.data)

    async def import_(
        self, transfer_id: str, name: str, labels: Mapping[str, str], archive: AsyncIterator[bytes]
    ) -> None:
        async def requests() -> AsyncIterator[pb.VolumeChunk]:
            yield pb.VolumeChunk(name=name, transfer_id=transfer_id, labels=labels)
            async for chunk in archive:
                for start in range(0, len(chunk), _CHUNK_BYTES):
                    yield pb.VolumeChunk(data=chunk[start : start + _CHUNK_BYTES])

        await self._call.upload(self._stub.Import, requests(), _IMPORT_TIMEOUT_S)

    async def stage_recovery(self, transfer_id: str, name: str, kept: str) -> None:
        async def requests() -> AsyncIterator[pb.VolumeChunk]:
            yield pb.VolumeChunk(name=name, transfer_id=transfer_id, recovers=kept)

        await self._call.upload(self._stub.Import, requests(), _SLOW_TIMEOUT_S)


def _volumes(transfer: VolumeTransfer) -> pb.TransferVolumes:
    directories = {
        backup.directory: transfer.staging_name(volume) if backup.point.is_stream else ""
        for volume, backup in zip(transfer.volumes, transfer.backups, strict=False)
        if backup.directory
    }
    names = (volume for volume in transfer.volumes if volume not in transfer.directories)
    return pb.TransferVolumes(transfer_id=transfer.id, names=names, directories=directories)
