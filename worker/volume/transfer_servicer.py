"""The VolumeData gRPC service on node.sock: a thin adapter over `transfers`."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.api.v1 import transfers_pb2_grpc
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.registry.credentials import Credentials
from swarmpy.rpc.convert import fill
from swarmpy.worker.volume.peers import SenderDialer, VolumePeerServicer
from swarmpy.worker.volume.programs import PIPE_BYTES, RsyncReceiver, Sink, rsync_version
from swarmpy.worker.volume.staging import StagingVolume
from swarmpy.worker.volume.transfers import VolumeTransfers

# ruff: noqa: N802  # the methods have the names that the proto gives them


class VolumeDataServicer(transfers_pb2_grpc.VolumeDataServicer):
    """The gRPC service that sends, receives, imports and exports the data of this node's volumes.

    `pull_image` pulls a missing image as a task would. It takes the image reference, the credentials and the stack.
    """

    def __init__(
        self,
        transfers: VolumeTransfers,
        pull_image: Callable[[str, Credentials | None, str], Awaitable[None]],
        peer_servicer: VolumePeerServicer,
        dialer: SenderDialer,
    ) -> None:
        self._transfers, self._pull_image = transfers, pull_image
        self._peer_servicer, self._dialer = peer_servicer, dialer

    async def Prepare(self, request: pb.PrepareTransferRequest, context: Any) -> pb.VolumeDataResponse:
        for name in request.volumes.names:
            await self._transfers.check_replaceable(_checked_id(request.volumes.transfer_id), name)
        for path in request.volumes.directories:
            await self._transfers.check_directory(_checked_id(request.volumes.transfer_id), path)
        for image in request.images:
            given = image.auth
            auth = Credentials(given.username, given.password, given.identity_token, given.registry_token)
            await self._pull_image(image.reference, auth if image.HasField("auth") else None, image.stack)
        return pb.VolumeDataResponse()

    async def Send(self, requests: AsyncIterator[pb.RsyncMessage], context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        begin, transfers = (await _next(requests)).begin, self._transfers
        name, since, is_final = begin.name, begin.changed_since, begin.is_final
        send_directly = partial(transfers.send, name, chunk_bytes=PIPE_BYTES)
        async with transfers.open_source(name, measure=not since and not is_final, is_final=is_final) as found:
            with self._peer_servicer.offer(begin.receiver_node_id, send_directly) as offer:
                await context.write(pb.RsyncMessage(header=pb.RsyncHeader(**dataclasses.asdict(found), offer=offer)))
                if begin.purpose != pb.RSYNC_PURPOSE_CHECK:
                    await transfers.list_changed(
                        name,
                        since,
                        found.checkpoint,
                        lambda paths: context.write(pb.RsyncMessage(changed_paths=paths)),
                        is_final=is_final,
                    )
                await context.write(pb.RsyncMessage(data=b""))  # starts the receiver's rsync
                greeting = await _next(requests)
                if greeting.is_direct:
                    async for _ in requests:  # keep the direct connection open until the leader ends this call
                        pass
                    return
            received = _data(greeting.data, requests)
            await transfers.send(name, received, lambda data: context.write(pb.RsyncMessage(data=data)))

    async def Receive(self, requests: AsyncIterator[pb.RsyncMessage], context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        begin, header = (await _next(requests)).begin, (await _next(requests)).header
        transfer_id, is_final = _checked_id(begin.transfer_id), begin.is_final
        rsync = RsyncReceiver(await rsync_version(), tuple(header.rsync_version))
        open_stream = partial(self._open_stream, transfer_id, header.offer, requests, context)
        if begin.purpose == pb.RSYNC_PURPOSE_CHECK:
            since = 0.0 if is_final and not header.lists_all_changes else begin.checked_since
            async with self._transfers.open_staged(transfer_id, begin.name) as staged, open_stream(staged) as stream:
                check = await staged.check(rsync, since, *stream, is_final=is_final)
            fill((result := pb.RsyncMessage()).check, check)
            await context.write(result)
            return
        async with self._transfers.open_staging(
            transfer_id, begin.name, header.labels, header.size_bytes, header.data_since
        ) as staging:
            in_place = await staging.can_write_in_place(rsync)  # meanwhile, the sender looks for its changed files
            command = rsync.copy(in_place=in_place, sparse=not header.has_no_holes)
            async with open_stream(staging) as stream:
                await staging.receive(command, *stream, is_final=is_final)

    @asynccontextmanager
    async def _open_stream(
        self,
        transfer_id: str,
        offer: pb.DirectOffer,
        requests: AsyncIterator[pb.RsyncMessage],
        context: Any,
        staging: StagingVolume,
    ) -> AsyncIterator[tuple[AsyncIterator[bytes], Sink]]:
        """Apply the sender's list of changes, and yield the input and the output of the receiving rsync."""
        while (message := await _next(requests)).HasField("changed_paths"):
            await staging.invalidate(message.changed_paths)

        async def relay(data: bytes) -> None:
            await context.write(pb.RsyncMessage(data=data))

        async with self._dialer.connect(transfer_id, offer) as direct:
            if direct is None:
                yield _data(message.data, requests), relay
            else:
                await context.write(pb.RsyncMessage(is_direct=True))
                yield direct.chunks(), direct.write

    async def Swap(self, request: pb.TransferVolumes, context: Any) -> pb.SwapVolumesResponse:
        transfer_id = _checked_id(request.transfer_id)
        kept = await self._transfers.swap(transfer_id, request.names)
        for path, staged in sorted(request.directories.items()):
            kept.append(await self._transfers.swap_directory(transfer_id, path, staged))
        return pb.SwapVolumesResponse(kept=filter(None, kept))

    async def SetAside(self, request: pb.TransferVolumes, context: Any) -> pb.VolumeDataResponse:
        for name in request.names:
            await self._transfers.set_aside(_checked_id(request.transfer_id), name)
        return pb.VolumeDataResponse()

    async def Export(self, request: pb.ExportVolumeRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        await self._transfers.export(request.name, lambda data: context.write(pb.VolumeChunk(data=data)))

    async def Import(self, requests: AsyncIterator[pb.VolumeChunk], context: Any) -> pb.VolumeDataResponse:
        first = await anext(requests, pb.VolumeChunk())
        if first.recovers:
            await self._transfers.stage_recovery(_checked_id(first.transfer_id), first.name, first.recovers)
            return pb.VolumeDataResponse()
        archive = _data(first.data, requests)
        await self._transfers.import_(_checked_id(first.transfer_id), first.name, archive, dict(first.labels))
        return pb.VolumeDataResponse()


async def _next(requests: AsyncIterator[pb.RsyncMessage]) -> pb.RsyncMessage:
    if (message := await anext(requests, None)) is None:
        raise SwarmError(Code.UNAVAILABLE, "the other node closed the stream before the volume copy started")
    return message


async def _data(first: bytes, requests: AsyncIterator[pb.RsyncMessage | pb.VolumeChunk]) -> AsyncIterator[bytes]:
    yield first
    async for request in requests:
        yield request.data


def _checked_id(transfer_id: str) -> str:
    if not (transfer_id.isascii() and transfer_id.isalnum()):
        raise invalid("a transfer's id must consist of letters and digits")
    return transfer_id
