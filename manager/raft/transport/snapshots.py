"""Chunked snapshot transfer between members. An interrupted transfer restarts from the beginning."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, Protocol

import grpc
import grpc.aio
import structlog

from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.raft.log.snapshot_file import MAX_CHUNK_BYTES
from swarmpy.manager.raft.transport.wire import from_proto, to_proto
from swarmpy.manager.raft.types import Message, SnapshotMark
from swarmpy.util.clock import Clock

INSTALL_METHOD: Final = "/swarmpy.api.v1.Raft/InstallSnapshot"
PIECE_BYTES: Final = 256 * 1024
STALL_TIMEOUT_S: Final = 30.0
_LOG_EVERY_BYTES: Final = 64 * 1024 * 1024
_log: Final = structlog.get_logger()


class SnapshotSink(Protocol):
    """The destination of a received snapshot."""

    async def write(self, chunk: bytes) -> None: ...

    async def finish(self) -> None:
        """Make the snapshot durable."""


class SnapshotTransferLogger:
    """Logs the progress of a snapshot transfer periodically."""

    def __init__(self, verb: str, member_id: int, mark: SnapshotMark, clock: Clock) -> None:
        self._log = _log.bind(member=member_id, index=mark.index)
        self._verb, self._clock, self._started_s = verb, clock, clock.monotonic()
        self._logged_bytes = self.size_bytes = 0

    def add(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        if self.size_bytes - self._logged_bytes >= _LOG_EVERY_BYTES:
            self._logged_bytes = self.size_bytes
            self._log.info(f"raft_snapshot_{self._verb}", size_bytes=self.size_bytes, is_done=False)

    def done(self) -> None:
        took_s = self._clock.monotonic() - self._started_s
        self._log.info(f"raft_snapshot_{self._verb}", size_bytes=self.size_bytes, is_done=True, took_s=round(took_s, 3))


async def send(
    channel: grpc.aio.Channel,
    hello: pb.RaftHello,
    message: Message,
    chunks: AsyncIterator[bytes],
    progress: SnapshotTransferLogger,
) -> bool:
    """Send a snapshot and its `message`. Return whether the receiver needed the snapshot.

    Raises:
        SwarmError: CORRUPT if the file is damaged; UNAVAILABLE if the transfer stalls for `STALL_TIMEOUT_S`.
        grpc.aio.AioRpcError: the receiver rejected it, or the stream broke.
    """
    install: Any = channel.stream_stream(
        INSTALL_METHOD,
        request_serializer=pb.SnapshotChunk.SerializeToString,
        response_deserializer=pb.InstallSnapshotResponse.FromString,
    )
    call = install()
    try:
        await _write_chunk(call, pb.SnapshotChunk(start=pb.SnapshotStart(hello=hello, message=to_proto(message))))
        if not (await _read_response(call)).needed:
            await _with_stall_timeout(call.read())  # wait for EOF, which means that the message was processed
            return False
        async for chunk in chunks:
            for start in range(0, len(chunk) or 1, PIECE_BYTES):
                piece = chunk[start : start + PIECE_BYTES]
                more = start + PIECE_BYTES < len(chunk)
                await _write_chunk(call, pb.SnapshotChunk(data=piece, more=more))
            progress.add(len(chunk))
        await _write_chunk(call, pb.SnapshotChunk(end=True))
        await _read_response(call)
        return True
    finally:
        call.cancel()


async def receive(
    requests: AsyncIterator[pb.SnapshotChunk],
    reply: Callable[[pb.InstallSnapshotResponse], Awaitable[None]],
    open_sink: Callable[[Message], AbstractAsyncContextManager[SnapshotSink | None]],
    admit: Callable[[pb.RaftHello], object],
) -> None:
    """Receive and store a snapshot from `send`.

    Raises:
        SwarmError: INVALID_ARGUMENT, RESOURCE_EXHAUSTED (disk full) or UNAVAILABLE. The partial file is removed.
    """
    start = (await _with_stall_timeout(anext(requests))).start
    admit(start.hello)
    message = from_proto(start.message)
    if message.snapshot is None or message.sender != start.hello.member_id or message.to != start.hello.to:
        raise invalid(
            f"a snapshot from member {start.hello.member_id} to {start.hello.to} has an invalid Raft message: "
            "the message has no snapshot metadata, or names a different sender or recipient"
        )
    async with open_sink(message) as sink:
        await reply(pb.InstallSnapshotResponse(needed=sink is not None))
        if sink is not None:
            await _receive_chunks(sink, requests)
    if sink is not None:
        await reply(pb.InstallSnapshotResponse(stored=True))


async def _receive_chunks(sink: SnapshotSink, requests: AsyncIterator[pb.SnapshotChunk]) -> None:
    pieces: list[bytes] = []
    size_bytes = 0
    while not (chunk := await _with_stall_timeout(anext(requests))).end:
        pieces.append(chunk.data)
        size_bytes += len(chunk.data)
        if size_bytes > MAX_CHUNK_BYTES:
            raise invalid(f"a snapshot chunk is larger than {MAX_CHUNK_BYTES} bytes")
        if not chunk.more:
            await sink.write(b"".join(pieces))
            pieces, size_bytes = [], 0
    if pieces:
        raise invalid("the snapshot ends in the middle of a chunk")
    await sink.finish()


async def _write_chunk(call: Any, chunk: pb.SnapshotChunk) -> None:
    try:
        await _with_stall_timeout(call.write(chunk))
    except asyncio.InvalidStateError:
        await _read_response(call)  # the peer already ended the call; this raises its error


async def _read_response(call: Any) -> pb.InstallSnapshotResponse:
    reply = await _with_stall_timeout(call.read())
    if not isinstance(reply, pb.InstallSnapshotResponse):
        raise SwarmError(Code.UNAVAILABLE, "the peer aborted the snapshot transfer: it is stopping")
    return reply


async def _with_stall_timeout(step: Any) -> Any:
    """Await one step of a transfer, with a timeout of `STALL_TIMEOUT_S`."""
    try:
        async with asyncio.timeout(STALL_TIMEOUT_S):
            return await step
    except TimeoutError:
        raise SwarmError(Code.UNAVAILABLE, f"the snapshot transfer stalled for {STALL_TIMEOUT_S:.0f} s") from None
    except StopAsyncIteration:
        raise SwarmError(Code.UNAVAILABLE, "the snapshot transfer was interrupted") from None
