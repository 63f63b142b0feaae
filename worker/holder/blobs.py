"""The blobs that this node keeps for the swarm. Each stack has a containerd lease, which no prune can remove.

containerd stores a blob once, whoever has added it. A stack *has* a blob only if the blob is in the stack's lease. A
blob is added to the lease when the stack uploads the whole blob, or when the leader confirms that the stack has
uploaded it before.
"""

from __future__ import annotations

import asyncio
import hashlib
import uuid
import weakref
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import aclosing
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import ImageBlob
from swarmpy.registry.manifests import Descriptor, digest_of
from swarmpy.util.archive.compression import decompress_stream
from swarmpy.util.clock import Clock
from swarmpy.util.digest import hex_digest
from swarmpy.util.units import human_bytes
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.content import ContentWriter
from swarmpy.worker.containerd.types import LeaseResource, content_resource
from swarmpy.worker.image.fetch import PullSource, abort_ingest, fetch_blob, retry_while_locked
from swarmpy.worker.image.types import UPLOADED_LABEL, classify_error

STACK_LABEL: Final = "swarmpy.images-of-stack"
"""The label of a stack's lease. Its value is the stack's name after a slash, since containerd drops empty labels."""
_CONTENT: Final = content_resource("").type
_UPLOADED: Final = {UPLOADED_LABEL: "true"}
_INGEST: Final = "ingests"
_TAR_BLOCK_BYTES: Final = 512


class HeldBlobs:
    """Stores the image blobs of each stack in one containerd namespace, under one lease per stack."""

    def __init__(self, client: ContainerdConnection, clock: Clock) -> None:
        self._client, self._clock = client, clock
        self._writers: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    async def present(self) -> dict[str, set[str]]:
        """Return the digests that each stack has."""
        leases = await self._client.leases.list(f'labels."{STACK_LABEL}"')
        stored = {blob.digest for blob in await self._client.content.list()} if leases else set()
        stacks = (lease.labels[STACK_LABEL].removeprefix("/") for lease in leases)
        return {stack: await self._leased(stack) & stored for stack in stacks}

    async def missing(self, stack: str, blobs: Collection[ImageBlob]) -> list[ImageBlob]:
        """Return the blobs that are not in the stack's lease, or whose content is missing on this node."""
        await self._open(stack)
        leased = await self._leased(stack)
        return [
            blob for blob in blobs if blob.digest not in leased or not await self._client.content.exists(blob.digest)
        ]

    async def offset(self, stack: str, blob: ImageBlob) -> int:
        """Return the number of bytes that an interrupted upload of a blob has stored."""
        ref = _upload_ref(stack, blob)
        return sum(ingest.offset for ingest in await self._client.content.list_ingests() if ingest.ref == ref)

    async def put(self, stack: str, document: bytes) -> None:
        """Store a manifest or config."""
        client = await self._open(stack)
        await client.leases.add(client.lease, content_resource(digest_of(document)))
        await client.content.put(document)

    async def fetch(self, stack: str, source: PullSource, blob: ImageBlob) -> None:
        """Add a blob to the lease of a stack that is known to own it.

        The blob is downloaded from `source` if this node lacks it.
        """
        client = await self._open(stack)
        await client.leases.add(client.lease, content_resource(blob.digest))
        if not await client.content.exists(blob.digest):
            wanted = Descriptor(blob.media_type, blob.digest, blob.size_bytes)
            await fetch_blob(client, source, wanted, _UPLOADED, lambda done_bytes: None, self._clock)

    async def write(self, stack: str, blob: ImageBlob, offset: int, chunks: AsyncIterator[bytes]) -> None:
        """Store a blob's bytes from `offset` on. If the stream ends early, the partial data is kept for a retry.

        Raises:
            SwarmError: CORRUPT if the data does not match the blob's digest or size; RESOURCE_EXHAUSTED if the disk is
                full.
        """
        client, ref = await self._open(stack), _upload_ref(stack, blob)

        async def attempt() -> None:
            # Do not pass the expected digest. If containerd had that blob, it would accept the write without its bytes.
            async with client.content.write(ref) as writer:
                await _append(writer, blob, offset, chunks)
                await _commit(client, writer, blob)

        try:
            async with self._writers.setdefault(ref, asyncio.Lock()):  # two uploads may share a layer
                await retry_while_locked(attempt, self._clock)
        except SwarmError as error:
            failure = classify_error(error, f"layer {blob.digest}")
            if not failure.retryable:
                await abort_ingest(client, ref)
            raise failure from error
        if blob.digest not in await self._leased(stack):
            raise _corrupt_error(blob, "its bytes have another digest")

    async def verify_size(self, layer: ImageBlob) -> None:
        """Raise CORRUPT unless a layer has the size that its manifest declares."""
        if (await self._client.content.info(layer.digest)).size_bytes != layer.size_bytes:
            raise _corrupt_error(layer, "its size differs from the size in the manifest")

    async def verify_diff_id(self, layer: ImageBlob, max_bytes: int) -> None:
        """Decompress a layer, and raise CORRUPT unless its digest matches its diff ID.

        Nodes skip a layer whose snapshot exists, so a false diff ID would give an image the files of another image.
        """
        found, size_bytes = hashlib.sha256(), 0
        async with aclosing(decompress_stream(self._client.content.read(layer.digest), f"layer {layer.digest}")) as tar:
            data = await anext(tar, None)
            while data is not None:
                size_bytes += len(data)
                if size_bytes > max_bytes:
                    raise SwarmError(
                        Code.RESOURCE_EXHAUSTED,
                        f"layer {layer.digest} exceeds {human_bytes(max_bytes)} when unpacked: make it smaller, or "
                        "raise max_unpacked_layer in the nodes' configuration",
                    )
                hashed = asyncio.get_running_loop().run_in_executor(None, found.update, data)
                data = await anext(tar, None)  # decompress the next chunk while the thread hashes this chunk
                await hashed
        # Also reject content that is too short for a tar archive. A snapshot's name (its chain ID) is the digest of a
        # short text, so a layer with that text could take the name of another image's snapshot.
        if f"sha256:{found.hexdigest()}" != layer.diff_id or 0 < size_bytes < _TAR_BLOCK_BYTES:
            raise _corrupt_error(layer, f"it is not the archive {layer.diff_id} that the image declares")

    async def retain(self, stacks: Collection[str], kept: Mapping[str, Collection[str]]) -> None:
        """Remove all blobs and unfinished writes from these stacks' leases, except the digests in `kept`."""
        has_released = False
        for stack in stacks:
            lease = _lease_id(stack)
            if stack not in kept:
                await self._client.leases.delete(lease, sync=True)
                continue
            for resource in await self._client.leases.resources(lease):
                if _blob_digest(resource) not in kept[stack]:
                    await self._client.leases.remove(lease, resource)
                    has_released = True
        if has_released:
            await _collect_garbage(self._client)

    async def _open(self, stack: str) -> ContainerdConnection:
        """Return a client whose writes go into a stack's lease."""
        await self._client.leases.ensure(_lease_id(stack), {STACK_LABEL: f"/{stack}"})
        return self._client.with_lease(_lease_id(stack))

    async def _leased(self, stack: str) -> set[str]:
        return {
            resource.id
            for resource in await self._client.leases.resources(_lease_id(stack))
            if resource.type == _CONTENT
        }


async def _append(writer: ContentWriter, blob: ImageBlob, offset: int, chunks: AsyncIterator[bytes]) -> None:
    """Write `chunks`, which start at `offset` in the blob. Skip bytes that an earlier attempt has stored."""
    if not 0 <= offset <= writer.offset:
        raise SwarmError(
            Code.UNAVAILABLE,
            f"cannot resume layer {blob.digest}: the node no longer has the part sent earlier; try again",
        )
    async for chunk in chunks:
        if offset + len(chunk) > blob.size_bytes:
            raise _corrupt_error(blob, f"it has more than the {blob.size_bytes} bytes that the manifest declares")
        await writer.write(chunk[writer.offset - offset :])
        offset += len(chunk)
    if writer.offset != blob.size_bytes:
        raise SwarmError(
            Code.UNAVAILABLE,
            f"layer {blob.digest} ended after {writer.offset} of {blob.size_bytes} bytes: try again, or build or "
            "export the image again",
        )


async def _commit(client: ContainerdConnection, writer: ContentWriter, blob: ImageBlob) -> None:
    """Commit a write, and drop the result if its digest is not the expected one.

    containerd adds the actual digest of the bytes to the lease, even if it already had that blob.
    """
    try:
        digest = await writer.commit(size=blob.size_bytes, labels=_UPLOADED)
    except SwarmError as error:
        if error.code is not Code.ALREADY_EXISTS:
            raise
        return
    if digest != blob.digest:
        await client.leases.remove(client.lease, content_resource(digest))
        await _collect_garbage(client)


async def _collect_garbage(client: ContainerdConnection) -> None:
    """Make containerd free unreferenced blobs now. It has no API for that, so create a lease and delete it."""
    lease = await client.leases.create(f"swarmpy-collect-{uuid.uuid4().hex}")
    await client.leases.delete(lease.id, sync=True)


def _lease_id(stack: str) -> str:
    return f"swarmpy-images-{hex_digest(stack)[:32]}"


def _upload_ref(stack: str, blob: ImageBlob) -> str:
    """Return containerd's name for a stack's unfinished upload of a blob.

    The name includes the stack, so that no stack can complete or corrupt another stack's upload.
    """
    return f"{_lease_id(stack)}-{blob.digest}"


def _blob_digest(resource: LeaseResource) -> str:
    """Return the digest of a leased blob. For an unfinished write, the digest is the end of the write's ref."""
    return resource.id.rpartition("-")[2] if resource.type == _INGEST else resource.id


def _corrupt_error(layer: ImageBlob, problem: str) -> SwarmError:
    return SwarmError(Code.CORRUPT, f"layer {layer.digest} is damaged: {problem}; build or export the image again")
