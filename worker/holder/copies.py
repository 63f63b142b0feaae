"""The NodeImageCopies gRPC service on node.sock, which stores copies of the images uploaded to the swarm.

The node also reports its blobs to the leader, whose response lists the blobs to keep.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import grpc.aio
import structlog

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.api.v1 import swarm_images_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage
from swarmpy.registry.reference import parse_reference
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.util.clock import Clock
from swarmpy.util.units import human_bytes
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.holder.blobs import HeldBlobs
from swarmpy.worker.holder.unpacking import KEEP_S, UnpackedUploads
from swarmpy.worker.image.collector import containerd_free_bytes
from swarmpy.worker.image.fetch import PullSource
from swarmpy.worker.image.peers import ImagePeers
from swarmpy.worker.image.store import ImageStore
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection

# ruff: noqa: N802  # the methods have the names that the proto gives them

REPORT_INTERVAL_S: Final = 30.0
RESERVED_BYTES: Final = 64 * 1024 * 1024
"""The disk space that must remain free after an image is copied to this node, for the node's own state."""

_log: Final = structlog.get_logger()


class ImageCopies(swarm_images_pb2_grpc.NodeImageCopiesServicer):
    """Stores copies of uploaded images on this node, at the leader's request.

    `images` returns the image store, after waiting until containerd is ready.
    """

    def __init__(
        self,
        client: ContainerdConnection,
        images: Callable[[], Awaitable[ImageStore]],
        peers: ImagePeers,
        managers: ManagerConnection,
        clock: Clock,
    ) -> None:
        self._client, self._images, self._peers, self._managers, self._clock = client, images, peers, managers, clock
        self._blobs = HeldBlobs(client, clock)
        self._unpacked = UnpackedUploads(client, clock)
        self._reporting = asyncio.Lock()
        self._may_have_blobs = asyncio.Event()

    async def PrepareUpload(self, request: pb.PrepareUploadRequest, context: Any) -> pb.MissingBlobs:
        image, response = from_proto(request.image, SwarmImage), pb.MissingBlobs()
        async with self._operation():
            missing = await self._blobs.missing(image.stack, image.layers)
            known = [layer for layer in missing if layer.digest in request.known_digests]
            offsets = {layer: await self._blobs.offset(image.stack, layer) for layer in missing if layer not in known}
            await self._check_space(known, sum(layer.size_bytes - offset for layer, offset in offsets.items()))
            for document in request.documents:
                await self._blobs.put(image.stack, document)
            await self._fetch(image, known, is_optional=True)
            for layer in await self._blobs.missing(image.stack, missing):
                fill(response.missing.add(offset=await self._blobs.offset(image.stack, layer)).blob, layer)
        return response

    async def WriteBlob(self, requests: AsyncIterator[pb.BlobChunk], context: Any) -> pb.ImageCopyResponse:
        first = await anext(requests, pb.BlobChunk())

        async def chunks() -> AsyncIterator[bytes]:
            yield first.data
            async for request in requests:
                yield request.data

        async with self._operation():
            await self._blobs.write(first.stack, from_proto(first.blob, ImageBlob), first.offset, chunks())
        return pb.ImageCopyResponse()

    async def VerifyUpload(self, request: pb.VerifyUploadRequest, context: Any) -> pb.ImageCopyResponse:
        image = from_proto(request.image, SwarmImage)
        async with self._operation() as store:
            if missing := await self._blobs.missing(image.stack, image.blobs):
                raise SwarmError(Code.UNAVAILABLE, f"the node has not received {missing[0].digest}: upload it again")
            layers = [from_proto(layer, ImageBlob) for layer in request.unverified]
            for layer in layers:
                await self._blobs.verify_size(layer)
            matched = await self._unpacked.unpack(store.unpacker, image, layers) if request.unpack else ()
            for layer in layers:
                if layer.digest not in matched:
                    await self._blobs.verify_diff_id(layer, store.unpacker.limits.layer_bytes)
        return pb.ImageCopyResponse()

    async def HoldImage(self, request: pb.HoldImageRequest, context: Any) -> pb.ImageCopyResponse:
        image = from_proto(request.image, SwarmImage)
        async with self._operation():
            missing = await self._blobs.missing(image.stack, image.blobs)
            await self._check_space(missing)
            await self._fetch(image, missing)
        return pb.ImageCopyResponse()

    async def ReadCopy(self, request: pb.ImageBlob, context: Any) -> None:  # type: ignore[override]  # a coroutine that writes its responses
        await context.send_initial_metadata(())
        async for data in self._client.content.read(request.digest):
            await context.write(pb.BlobChunk(data=data))

    async def RestoreBlob(self, requests: AsyncIterator[pb.BlobChunk], context: Any) -> pb.ImageCopyResponse:
        """Write a blob, exactly as `WriteBlob` does.

        This is a separate RPC because the managers relay `WriteBlob` only for the layers of an upload.
        """
        return await self.WriteBlob(requests, context)

    async def run(self) -> None:
        """Report this node's blobs to the leader at start-up, and then periodically for as long as it has any."""
        self._may_have_blobs.set()
        while True:
            await self._may_have_blobs.wait()
            try:
                with attempt(Activity.IMAGE_COPIES):
                    await self.report()
            except SwarmError as error:
                _log.info("swarm_images_not_reported", reason=error.message)
            await self._clock.sleep(REPORT_INTERVAL_S)

    async def report(self) -> None:
        """Tell the leader which blobs this node has, and release every blob that the leader's response omits."""
        await self._images()
        async with self._reporting:
            present = await self._blobs.present()
            request = pb.BlobsByStack(stacks={stack: pb.BlobDigests(digests=some) for stack, some in present.items()})

            async def call(channel: grpc.aio.Channel) -> Any:
                stub = swarm_images_pb2_grpc.ImageDirectoryStub(channel)
                return await stub.ReportBlobs(request, timeout=CALL_DEADLINE_S)

            kept = {stack: set(some.digests) for stack, some in (await self._managers.request(call)).stacks.items()}
            await self._unpacked.release(KEEP_S if kept else 0.0)
            await self._blobs.retain(present, kept)
            if not kept:
                self._may_have_blobs.clear()

    async def release_snapshots(self) -> None:
        """Let containerd delete the snapshots that were unpacked during uploads, unless a task uses them."""
        await self._unpacked.release(0.0)

    async def release_blobs(self) -> None:
        await self._blobs.retain(await self._blobs.present(), {})

    @asynccontextmanager
    async def _operation(self) -> AsyncIterator[ImageStore]:
        """Wrap one of the leader's calls, so that it neither starts nor ends while this node is reporting its blobs.

        The leader records a planned copy before it calls this node, and the result afterwards. So the leader's response
        to a report covers every call that has started, and the report includes the blobs of every call that has ended.
        """
        try:
            store = await self._images()
            async with self._reporting:
                self._may_have_blobs.set()
            yield store
            async with self._reporting:
                pass
        except SwarmError as error:
            # If the error were retryable, the caller would keep trying this node instead of choosing another node.
            raise SwarmError(error.code, error.message, retryable=False) from error

    async def _fetch(self, image: SwarmImage, blobs: Sequence[ImageBlob], *, is_optional: bool = False) -> None:
        """Fetch blobs from other nodes.

        With `is_optional`, a blob that no node can send is not an error, and the client must upload it instead.
        """
        if not blobs:
            return
        async with self._peers.open(image.id) as peers:
            for blob in blobs:
                try:
                    await self._blobs.fetch(image.stack, PullSource(peers, parse_reference(image.id)), blob)
                except SwarmError as error:
                    if not is_optional or error.code is not Code.UNAVAILABLE:
                        raise
                    _log.warning("swarm_image_layer_unavailable", layer=blob.digest, reason=error.message)

    async def _check_space(self, to_fetch: Collection[ImageBlob], upload_bytes: int = 0) -> None:
        absent = [blob for blob in to_fetch if not await self._client.content.exists(blob.digest)]
        needed_bytes = upload_bytes + sum(blob.size_bytes for blob in absent)
        if not needed_bytes or needed_bytes + RESERVED_BYTES <= await containerd_free_bytes(self._client):
            return
        await self.release_snapshots()
        if needed_bytes + RESERVED_BYTES > (free_bytes := await containerd_free_bytes(self._client)):
            raise SwarmError(
                Code.RESOURCE_EXHAUSTED,
                f"the disk is full: the image needs {human_bytes(needed_bytes + RESERVED_BYTES)}, and "
                f"{human_bytes(int(free_bytes))} are free; free some space, for example with `swarmpy image prune -a`",
            )
