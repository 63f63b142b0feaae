"""Client calls that upload, list and remove the images that the swarm keeps without a registry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import Code, invalid, not_found
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage, SwarmImageStatus
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.util.retry import retry

if TYPE_CHECKING:
    from swarmpy.api.v1.swarm_images_pb2_grpc import NodeImageCopiesAsyncStub, SwarmImagesAsyncStub  # only in the stubs

_CHUNK_BYTES: Final = 512 * 1024
_COPY_TIMEOUT_S: Final = 1800.0
"""The timeout of calls during which nodes copy or verify layers."""
_WRITE_TIMEOUT_S: Final = 24 * 3600.0
_RECONNECT_S: Final = 15.0
"""How long each attempt of an upload waits for a lost connection or a new leader."""
_ATTEMPTS: Final = 4
_RETRY_DELAY_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class UploadResult:
    """An uploaded image, and what was sent for it. Specs name it by `status.image.id`."""

    status: SwarmImageStatus
    sent_bytes: int
    sent_layers: int
    warnings: tuple[str, ...]


class SwarmImages:
    """The images that the swarm keeps (`client.swarm_images`). Each belongs to a stack; "" is outside all stacks."""

    def __init__(self, stub: SwarmImagesAsyncStub, call: Caller, on_node: Callable[[str], NodeImageCopies]) -> None:
        self._stub = stub
        self._call = call
        self._on_node = on_node

    async def available(self, stack: str) -> Sequence[SwarmImage]:
        """Return a stack's fully uploaded images that are stored on a node that is up, the latest push first."""
        return [status.image for status in await self.list(stack) if status.is_available]

    async def layers(self, stack: str) -> dict[str, ImageBlob]:
        """Return the layers that an upload for a stack need not send, by diff ID."""
        return {layer.diff_id: layer for image in reversed(await self.available(stack)) for layer in image.layers}

    async def list(self, stack: str | None = None) -> Sequence[SwarmImageStatus]:
        """Return the images of one stack or of all, including unfinished uploads, the latest push first."""
        response = await self._call(self._stub.ListSwarmImages, pb.ListSwarmImagesRequest(stack=stack))
        return [from_proto(image, SwarmImageStatus) for image in response.images]

    async def upload(
        self,
        stack: str,
        name: str,
        documents: Sequence[bytes],
        files: Mapping[str, Path],
        *,
        fingerprint: str = "",
        content_digests: Mapping[str, str] = MappingProxyType({}),
        on_progress: Callable[[ImageBlob, int], None] | None = None,
    ) -> UploadResult:
        """Upload the layers that the stack lacks. Return once two nodes have the image, or with a warning if not.

        An interrupted upload resumes, both within this call and in a later one.

        Args:
            documents: the image's manifest or index, followed by the manifests and configs that it refers to.
            files: the layers, by digest. Those that `layers` returns may be left out.
            fingerprint, content_digests: stored with the image and, by digest, with its layers.
            on_progress: called with a layer and the number of its bytes that have been sent.

        Raises:
            SwarmError: NOT_FOUND if a layer is neither in the swarm nor in `files`; CORRUPT if one does not match its
                digests; PERMISSION_DENIED above the quota; RESOURCE_EXHAUSTED if the nodes are full.
        """
        upload = self.start_upload(stack, on_progress=on_progress)
        for digest, path in files.items():
            upload.add_file(digest, path)
        return await upload.finish(name, documents, fingerprint=fingerprint, content_digests=content_digests)

    def start_upload(self, stack: str, *, on_progress: Callable[[ImageBlob, int], None] | None = None) -> ImageUpload:
        """Return an upload that can send an image's first layers while the caller still compresses the others."""
        return ImageUpload(self._stub, self._call, self._on_node, stack, on_progress)

    async def remove(self, ref: str, *, force: bool = False) -> str:
        """Remove an image that no service uses, given its reference or a prefix of its digest. Return its reference.

        Args:
            force: remove it even if earlier versions of services need it, which can then not be restored.
        """
        request = pb.RemoveSwarmImageRequest(request_id=self._call.request_id(), ref=ref, force=force)
        return (await self._call(self._stub.RemoveSwarmImage, request)).image_id


class ImageUpload:
    """The upload of one image, from `SwarmImages.start_upload`. It may send parts of the image before `finish`.

    A part is the layers from the image's base up to some point.
    """

    def __init__(
        self,
        stub: SwarmImagesAsyncStub,
        call: Caller,
        on_node: Callable[[str], NodeImageCopies],
        stack: str,
        on_progress: Callable[[ImageBlob, int], None] | None,
    ) -> None:
        self._stub, self._call, self._on_node = stub, call, on_node
        self._stack, self._on_progress = stack, on_progress
        self._files: dict[str, Path] = {}
        self._sent_bytes = 0
        self._sent_digests: set[str] = set()

    def add_file(self, digest: str, path: Path) -> None:
        """Register the local file of a layer, which is uploaded if the swarm lacks that layer."""
        self._files[digest] = path

    async def write_part(self, name: str, layers: Sequence[ImageBlob]) -> str:
        """Upload an image's first `layers`, except those that the stack already has. Return an id for this part."""
        begin = pb.BeginUploadRequest(stack=self._stack, name=name)
        for layer in layers:
            fill(begin.part.add(), layer)
        return await self._write(begin)

    async def commit_part(self, part_id: str) -> None:
        """Wait until a node has verified the layers from `write_part`. Another node then starts to copy them."""
        await self._commit(part_id)

    async def finish(
        self,
        name: str,
        documents: Sequence[bytes],
        *,
        fingerprint: str = "",
        content_digests: Mapping[str, str] = MappingProxyType({}),
    ) -> UploadResult:
        """Upload the rest of the image. `SwarmImages.upload` describes the arguments and the errors."""
        begin = pb.BeginUploadRequest(
            stack=self._stack, name=name, documents=documents, fingerprint=fingerprint, content_digests=content_digests
        )

        async def attempt() -> pb.CommitUploadResponse:
            return await self._commit(await self._write(begin))

        response = await retry(
            attempt,
            self._call.clock,
            # gRPC reports a connection that breaks during a write as INTERNAL.
            when=lambda error: error.code in (Code.UNAVAILABLE, Code.INTERNAL),
            delay_s=lambda failures: failures * _RETRY_DELAY_S,
            attempts=_ATTEMPTS,
        )
        status = from_proto(response.status, SwarmImageStatus)
        return UploadResult(status, self._sent_bytes, len(self._sent_digests), tuple(response.warnings))

    async def _write(self, begin: pb.BeginUploadRequest) -> str:
        upload = await self._call(self._stub.BeginUpload, begin, _COPY_TIMEOUT_S, retry_s=_RECONNECT_S)
        for missing in upload.missing:
            blob = from_proto(missing.blob, ImageBlob)
            chunks = self._open(blob, missing.offset)
            await self._on_node(upload.node_id).write(upload.image_id, blob, missing.offset, chunks)
        return upload.image_id

    async def _commit(self, image_id: str) -> pb.CommitUploadResponse:
        request = pb.CommitUploadRequest(image_id=image_id)
        return await self._call(self._stub.CommitUpload, request, _COPY_TIMEOUT_S, retry_s=_RECONNECT_S)

    def _open(self, blob: ImageBlob, offset: int) -> AsyncIterator[bytes]:
        if blob.digest not in self._files:
            raise not_found(
                f"layer {blob.digest} is on no node that can be reached, and was not supplied: see `swarmpy image ls "
                "--swarm`, and run the command again"
            )
        self._sent_digests.add(blob.digest)
        return self._chunks(self._files[blob.digest], blob, offset)

    async def _chunks(self, path: Path, blob: ImageBlob, offset: int) -> AsyncIterator[bytes]:
        try:
            with await asyncio.to_thread(path.open, "rb") as file:
                file.seek(offset)
                while chunk := await asyncio.to_thread(file.read, _CHUNK_BYTES):
                    yield chunk
                    self._sent_bytes += len(chunk)
                    if self._on_progress is not None:
                        self._on_progress(blob, file.tell())
        except OSError as error:
            raise invalid(f"cannot read the layer {path}: {error.strerror}") from error


class NodeImageCopies:
    """One node's copies of swarm images. These calls are for `SwarmImages` and the leader, and are not a stable API."""

    def __init__(self, stub: NodeImageCopiesAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def prepare(
        self, image: SwarmImage, documents: Sequence[bytes], known_digests: Sequence[str]
    ) -> Sequence[pb.MissingBlob]:
        request = pb.PrepareUploadRequest(documents=documents, known_digests=known_digests)
        fill(request.image, image)
        return (await self._call(self._stub.PrepareUpload, request, _COPY_TIMEOUT_S)).missing

    async def write(self, image_id: str, blob: ImageBlob, offset: int, chunks: AsyncIterator[bytes]) -> None:
        first = pb.BlobChunk(image_id=image_id, blob=pb.ImageBlob(digest=blob.digest), offset=offset)
        await self._call.upload(self._stub.WriteBlob, _write_requests(first, chunks), _WRITE_TIMEOUT_S)

    async def restore(self, stack: str, blob: ImageBlob, chunks: AsyncIterator[bytes]) -> None:
        first = pb.BlobChunk(stack=stack)
        fill(first.blob, blob)
        await self._call.upload(self._stub.RestoreBlob, _write_requests(first, chunks), _WRITE_TIMEOUT_S)

    def read(self, digest: str) -> AsyncGenerator[bytes, None]:
        return self._call.stream(lambda: self._stub.ReadCopy(pb.ImageBlob(digest=digest)), lambda chunk: chunk.data)

    async def verify(self, image: SwarmImage, unverified: Sequence[ImageBlob], *, unpack: bool = False) -> None:
        request = pb.VerifyUploadRequest(unpack=unpack)
        fill(request.image, image)
        for layer in unverified:
            fill(request.unverified.add(), layer)
        await self._call(self._stub.VerifyUpload, request, _COPY_TIMEOUT_S)

    async def hold(self, image: SwarmImage) -> None:
        request = pb.HoldImageRequest()
        fill(request.image, image)
        await self._call(self._stub.HoldImage, request, _COPY_TIMEOUT_S)


async def _write_requests(first: pb.BlobChunk, chunks: AsyncIterator[bytes]) -> AsyncIterator[pb.BlobChunk]:
    yield first
    async for chunk in chunks:
        yield pb.BlobChunk(data=chunk)
