"""Client for containerd's content store: blobs by digest, and resumable writes."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import uuid
from collections.abc import AsyncIterator, Awaitable, Mapping
from contextlib import asynccontextmanager
from typing import Final

import grpc.aio
from google.protobuf.field_mask_pb2 import FieldMask

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.containerd.api import content_pb2 as pb
from swarmpy.worker.containerd.api.content_pb2_grpc import ContentStub
from swarmpy.worker.containerd.transport import (
    SLOW_TIMEOUT_S,
    UNARY_TIMEOUT_S,
    Transport,
    to_unix_time,
    translate_errors,
)
from swarmpy.worker.containerd.types import NO_LABELS, ContentInfo, UncommittedBlobWrite

CHUNK_BYTES: Final = 1 << 20
_MAX_SMALL_BLOB_BYTES: Final = 4 << 20

_Stream = grpc.aio.StreamStreamCall[pb.WriteContentRequest, pb.WriteContentResponse]


class ContentStoreClient:
    """The content store of one namespace."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = ContentStub(transport.channel)

    async def info(self, digest: str) -> ContentInfo:
        """Return a blob's metadata, or raise NOT_FOUND."""
        response = await self._transport.call(self._stub.Info, pb.InfoRequest(digest=digest), f"look up {digest}")
        return _info_from_proto(response.info)

    async def exists(self, digest: str) -> bool:
        """Return whether a committed blob exists."""
        try:
            await self.info(digest)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return False
            raise
        return True

    async def list(self, *filters: str) -> tuple[ContentInfo, ...]:
        """Return the blobs that match any of the filters, or all if there are no filters."""
        request = pb.ListContentRequest(filters=filters)
        responses = self._transport.stream(self._stub.List, request, "list content")
        return tuple([_info_from_proto(info) async for response in responses for info in response.info])

    async def read(self, digest: str, offset: int = 0, size: int = 0) -> AsyncIterator[bytes]:
        """Yield a blob in chunks.

        Args:
            offset: the number of bytes to skip.
            size: the number of bytes to read; 0 reads to the end.
        """
        request = pb.ReadContentRequest(digest=digest, offset=offset, size=size)
        async for response in self._transport.stream(self._stub.Read, request, f"read {digest}"):
            yield response.data

    async def read_verified(self, digest: str) -> AsyncIterator[bytes]:
        """Yield a blob in chunks, and then raise CORRUPT if it was damaged on the disk. containerd does not check."""
        algorithm, _, expected = digest.partition(":")
        hasher = hashlib.new(algorithm)
        async for chunk in self.read(digest):
            await asyncio.to_thread(hasher.update, chunk)
            yield chunk
        if hasher.hexdigest() != expected:
            raise SwarmError(
                Code.CORRUPT,
                f"image blob {digest} is damaged on this node's disk: use another node, or remove the image "
                "and get it again",
            )

    async def read_all(self, digest: str, max_bytes: int = _MAX_SMALL_BLOB_BYTES) -> bytes:
        """Read a small blob into memory. Raises RESOURCE_EXHAUSTED if it is larger than `max_bytes`."""
        chunks = bytearray()
        async for chunk in self.read(digest):
            chunks += chunk
            if len(chunks) > max_bytes:
                raise SwarmError(Code.RESOURCE_EXHAUSTED, f"cannot read {digest}: it is larger than {max_bytes} bytes")
        return bytes(chunks)

    @asynccontextmanager
    async def write(self, ref: str, *, total: int = 0, expected: str = "") -> AsyncIterator[ContentWriter]:
        """Start or resume the write named `ref`. A write that is not committed can be resumed later.

        Args:
            total: the size in bytes, 0 if unknown.
            expected: the digest, empty if unknown.

        Raises:
            SwarmError: ALREADY_EXISTS if a blob with the expected digest exists; UNAVAILABLE (retryable) while another
                writer holds the ref.
        """
        call: _Stream = self._stub.Write(metadata=self._transport.metadata)
        writer = ContentWriter(call, ref, total, expected)
        try:
            await writer.open()
            yield writer
        finally:
            await writer.close()

    async def put(self, data: bytes, *, labels: Mapping[str, str] = NO_LABELS) -> str:
        """Store a small blob and return its digest. If it already exists, only set its labels.

        Concurrent calls with the same data are safe, because each uses its own ref.
        """
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        try:
            async with self.write(f"put-{uuid.uuid4().hex}", total=len(data), expected=digest) as writer:
                await writer.write(data[writer.offset :])  # if another namespace has the blob, nothing is left
                await writer.commit(labels=labels)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
            if labels:
                await self.set_labels(digest, labels)
        return digest

    async def set_labels(self, digest: str, labels: Mapping[str, str]) -> ContentInfo:
        """Set the given labels on a blob, keeping the others. An empty value removes a label."""
        mask = FieldMask(paths=[f"labels.{name}" for name in labels])
        request = pb.UpdateRequest(info=pb.Info(digest=digest, labels=labels), update_mask=mask)
        return _info_from_proto(
            (await self._transport.call(self._stub.Update, request, f"update the labels of {digest}")).info
        )

    async def delete(self, digest: str) -> None:
        """Delete a blob, even if it is still referenced."""
        await self._transport.call(self._stub.Delete, pb.DeleteContentRequest(digest=digest), f"delete {digest}")

    async def status(self, ref: str) -> UncommittedBlobWrite:
        """Return the progress of an uncommitted write, or raise NOT_FOUND."""
        response = await self._transport.call(self._stub.Status, pb.StatusRequest(ref=ref), f"look up the write {ref}")
        return _ingest_from_proto(response.status)

    async def list_ingests(self, *filters: str) -> tuple[UncommittedBlobWrite, ...]:
        """Return the writes that are not committed."""
        request = pb.ListStatusesRequest(filters=filters)
        response = await self._transport.call(self._stub.ListStatuses, request, "list writes")
        return tuple(_ingest_from_proto(status) for status in response.statuses)

    async def abort(self, ref: str) -> None:
        """Abort a write and discard its data."""
        await self._transport.call(self._stub.Abort, pb.AbortRequest(ref=ref), f"abort the write {ref}")


class ContentWriter:
    """A write in progress. `offset` counts the bytes written, including by earlier attempts; continue from there.

    containerd stores one chunk while the caller prepares the next. So the failure to store a chunk is raised by the
    next `write` or by `commit`.
    """

    def __init__(self, call: _Stream, ref: str, total: int, expected: str) -> None:
        self.offset = 0
        self._call = call
        self._ref = ref
        self._total = total
        self._expected = expected
        self._stored_bytes = 0

    async def open(self) -> None:
        """Lock the ref and fetch its current offset."""
        first = pb.WriteContentRequest(action=pb.STAT, ref=self._ref, total=self._total, expected=self._expected)
        self.offset = self._stored_bytes = (await self._exchange(first, UNARY_TIMEOUT_S)).offset

    async def write(self, data: bytes) -> int:
        """Append `data`. Return the number of bytes that containerd has confirmed so far."""
        for start in range(0, len(data), CHUNK_BYTES):
            chunk = data[start : start + CHUNK_BYTES]
            request = pb.WriteContentRequest(action=pb.WRITE, offset=self.offset, data=chunk)
            await self._wait_until_stored()
            await self._send(request, SLOW_TIMEOUT_S)
            self.offset += len(chunk)
        return self._stored_bytes

    async def commit(self, *, size: int = 0, digest: str = "", labels: Mapping[str, str] = NO_LABELS) -> str:
        """Commit the write as a blob and return its digest.

        Raises:
            SwarmError: FAILED_PRECONDITION if the size or digest of the data is not the expected one;
                ALREADY_EXISTS if another writer has committed the same blob, which callers can treat as success.
        """
        request = pb.WriteContentRequest(
            action=pb.COMMIT,
            offset=self.offset,
            total=size or self._total,
            expected=digest or self._expected,
            labels=labels,
        )
        await self._wait_until_stored()
        # Long timeout: the data is synced to disk, and read again if no digest was given.
        return (await self._exchange(request, 10 * SLOW_TIMEOUT_S)).digest

    async def close(self) -> None:
        """Release the ref. Another writer can lock it as soon as this returns."""
        if not self._call.done():
            try:
                async with asyncio.timeout(UNARY_TIMEOUT_S):
                    await self._call.done_writing()
                    while await self._call.read() is not grpc.aio.EOF:
                        continue
            except (grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError):
                pass  # the call is over either way, and relevant errors were raised earlier
        self._call.cancel()

    async def _wait_until_stored(self) -> None:
        if self._stored_bytes < self.offset:
            self._stored_bytes = (await self._receive(SLOW_TIMEOUT_S)).offset

    async def _exchange(self, request: pb.WriteContentRequest, deadline_s: float) -> pb.WriteContentResponse:
        await self._send(request, deadline_s)
        return await self._receive(deadline_s)

    async def _send(self, request: pb.WriteContentRequest, deadline_s: float) -> None:
        # InvalidStateError means that the call has ended. The next read raises the cause.
        with contextlib.suppress(asyncio.InvalidStateError):
            await self._within(deadline_s, self._call.write(request))

    async def _receive(self, deadline_s: float) -> pb.WriteContentResponse:
        response = await self._within(deadline_s, self._call.read())
        if not isinstance(response, pb.WriteContentResponse):
            raise SwarmError(Code.UNAVAILABLE, f"cannot write {self._ref}: containerd closed the write stream")
        return response

    async def _within(self, deadline_s: float, step: Awaitable[object]) -> object:
        operation = f"write {self._ref}"
        try:
            with translate_errors(operation):
                async with asyncio.timeout(deadline_s):
                    return await step
        except TimeoutError as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED, f"cannot {operation}: containerd did not respond in time"
            ) from error


def _info_from_proto(message: pb.Info) -> ContentInfo:
    return ContentInfo(
        message.digest,
        message.size,
        to_unix_time(message.created_at),
        to_unix_time(message.updated_at),
        dict(message.labels),
    )


def _ingest_from_proto(message: pb.Status) -> UncommittedBlobWrite:
    return UncommittedBlobWrite(
        message.ref,
        message.offset,
        message.total,
        message.expected,
        to_unix_time(message.started_at),
        to_unix_time(message.updated_at),
    )
