"""A volume transfer's calls to nodes. They are for `Transfers` and the leader, and are not a stable API."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import grpc
import grpc.aio

from swarmpy.aio.cancellation import race
from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import Code, SwarmError
from swarmpy.model.service import ServiceVersion
from swarmpy.model.spec import STACK_LABEL
from swarmpy.model.volume_transfer import VolumeTransfer
from swarmpy.rpc.convert import fill
from swarmpy.rpc.status import to_error

if TYPE_CHECKING:
    from swarmpy.api.v1.transfers_pb2_grpc import VolumeDataAsyncStub  # exists only in the type stubs

_CHUNK_BYTES: Final = 512 * 1024
_SLOW_TIMEOUT_S: Final = 3600.0
"""For calls that pull images or flush a disk."""
_IMPORT_TIMEOUT_S: Final = 24 * 3600.0


class VolumeData:
    """The data of one node's volumes. `transfers.proto` describes the calls."""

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

    async def copy_to(
        self, receiver: VolumeData, transfer: VolumeTransfer, volume: str, changed_since: float, *, is_final: bool
    ) -> float:
        """Run one rsync pass from this node to another, and return the `changed_since` for the next pass."""
        begin = pb.RsyncBegin(transfer_id=transfer.id, name=volume, changed_since=changed_since, is_final=is_final)
        sending: Any = self._stub.Send()
        receiving: Any = receiver._stub.Receive()
        try:
            for call in (sending, receiving):
                await _write(call, pb.RsyncMessage(begin=begin))
            first = await sending.read()
            await _write(receiving, first)
            await race(_relay(receiving, sending), _relay_forever(sending, receiving))
        except grpc.RpcError as error:
            cause = to_error(error)
            if cause.code is Code.INTERNAL:  # the call ended during a write, which loses its status
                cause = SwarmError(Code.UNAVAILABLE, "a node ended the copy: check its connection and its free space")
            raise cause from error
        finally:
            sending.cancel()
            receiving.cancel()
        return float(first.header.checkpoint)

    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]:
        return list((await self._call(self._stub.Swap, _volumes(transfer), _SLOW_TIMEOUT_S)).kept)

    async def set_aside(self, transfer: VolumeTransfer) -> None:
        await self._call(self._stub.SetAside, _volumes(transfer))

    def export(self, name: str) -> AsyncGenerator[bytes]:
        return self._call.stream(lambda: self._stub.Export(pb.ExportVolumeRequest(name=name)), lambda one: one.data)

    async def import_(
        self, transfer_id: str, name: str, labels: Mapping[str, str], archive: AsyncIterator[bytes]
    ) -> None:
        async def requests() -> AsyncIterator[pb.VolumeChunk]:
            yield pb.VolumeChunk(name=name, transfer_id=transfer_id, labels=labels)
            async for chunk in archive:
                for start in range(0, len(chunk), _CHUNK_BYTES):
                    yield pb.VolumeChunk(data=chunk[start : start + _CHUNK_BYTES])

        await self._call.upload(self._stub.Import, requests(), _IMPORT_TIMEOUT_S)


def _volumes(transfer: VolumeTransfer) -> pb.TransferVolumes:
    return pb.TransferVolumes(transfer_id=transfer.id, names=transfer.volumes)


async def _write(call: Any, message: pb.RsyncMessage) -> None:
    with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):  # it has ended; its reader gets the status
        await call.write(message)


async def _relay(source: Any, sink: Any) -> None:
    """Pass one call's responses to another until the first has succeeded."""
    while (message := await source.read()) is not grpc.aio.EOF:
        await _write(sink, message)
    await sink.done_writing()


async def _relay_forever(source: Any, sink: Any) -> None:
    await _relay(source, sink)
    await asyncio.Event().wait()
