"""Snapshot transfer over a real stream: chunks of any size, and aborts by either side."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

import grpc
import grpc.aio
import pytest

from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.transport import snapshots
from swarmpy.manager.raft.transport.handshake import make_hello
from swarmpy.manager.raft.transport.snapshots import INSTALL_METHOD, PIECE_BYTES, SnapshotSink, SnapshotTransferLogger
from swarmpy.manager.raft.transport.wire import to_proto
from swarmpy.manager.raft.types import ConfState, LogMetadata, Message, MessageKind, SnapshotMark
from swarmpy.rpc.server import AuthAndErrorInterceptor
from swarmpy.rpc.status import to_error
from tests.support.clock import FakeClock

MARK = SnapshotMark(40, 3, ConfState((1, 2)))
MESSAGE = Message(MessageKind.SNAPSHOT, 1, 2, 3, snapshot=MARK)
HELLO = make_hello(LogMetadata("c1", 1), 2, 1)

DEADLINE_S = 60.0


class Receiver:
    """The other end; keeps what came."""

    def __init__(self) -> None:
        self.chunks: list[bytes] = []
        self.finished = self.left = False
        self.needed = True
        self.refusal: SwarmError | None = None
        self.took: list[Message] = []
        self.ended = asyncio.Event()

    async def write(self, chunk: bytes) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.chunks.append(chunk)

    async def finish(self) -> None:
        self.finished = True

    @asynccontextmanager
    async def receiving(self, message: Message) -> AsyncIterator[SnapshotSink | None]:
        try:
            yield self if self.needed else None
        finally:
            self.left = True
        self.took.append(message)
        self.ended.set()

    async def install(self, requests: AsyncIterator[pb.SnapshotChunk], context: Any) -> None:
        await snapshots.receive(requests, context.write, self.receiving, lambda hello: None)


@asynccontextmanager
async def connected(receiver: Receiver) -> AsyncIterator[grpc.aio.Channel]:
    service, _, method = INSTALL_METHOD.strip("/").partition("/")
    handler = grpc.stream_stream_rpc_method_handler(
        receiver.install,
        request_deserializer=pb.SnapshotChunk.FromString,
        response_serializer=pb.InstallSnapshotResponse.SerializeToString,
    )
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),))
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, {method: handler}),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            yield channel
    finally:
        await server.stop(None)


class Calls:
    """A channel that knows the last call that was made through it."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel
        self.last: Any = None

    def stream_stream(self, *args: Any, **kwargs: Any) -> Any:
        make = self._channel.stream_stream(*args, **kwargs)

        def call() -> Any:
            self.last = make()
            return self.last

        return call


async def chunks_of(*chunks: bytes) -> AsyncIterator[bytes]:
    for chunk in chunks:
        yield chunk


async def send(channel: grpc.aio.Channel, *chunks: bytes, message: Message = MESSAGE) -> bool:
    progress = SnapshotTransferLogger("sent", 2, MARK, FakeClock())
    needed = await snapshots.send(channel, HELLO, message, chunks_of(*chunks), progress)
    assert not needed or progress.size_bytes == sum(map(len, chunks))
    return needed


async def test_chunks_arrive_unchanged() -> None:
    receiver = Receiver()
    sent = [b"", b"x", bytes(PIECE_BYTES), bytes(PIECE_BYTES + 1), b"y" * (3 * PIECE_BYTES), b"end"]
    async with connected(receiver) as channel:
        assert await send(channel, *sent)
    assert receiver.chunks == sent
    assert receiver.finished and receiver.took == [MESSAGE]


async def test_transfer_stops_if_the_receiver_has_newer_state() -> None:
    receiver = Receiver()
    receiver.needed = False
    async with connected(receiver) as channel:
        assert not await send(channel, *[bytes(PIECE_BYTES)] * 50)
        async with asyncio.timeout(DEADLINE_S):  # the sender does not wait for the other end
            await receiver.ended.wait()
    assert receiver.chunks == [] and receiver.took == [MESSAGE]


async def test_receiver_error_reaches_the_sender() -> None:
    receiver = Receiver()
    receiver.refusal = SwarmError(Code.RESOURCE_EXHAUSTED, "disk full on /there")
    async with connected(receiver) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await send(channel, *[bytes(PIECE_BYTES)] * 50)
    if caught.value.code() is not grpc.StatusCode.INTERNAL:  # what gRPC says when a write met the end of the stream
        assert to_error(caught.value).message == "disk full on /there"
    assert receiver.left and not receiver.finished and receiver.took == []


async def test_receiver_error_between_writes_reaches_the_sender() -> None:
    receiver = Receiver()
    receiver.refusal = SwarmError(Code.RESOURCE_EXHAUSTED, "disk full on /there")

    async def slow(calls: Calls) -> AsyncIterator[bytes]:
        yield b"x"
        await calls.last.code()
        yield b"y"

    async with connected(receiver) as channel, asyncio.timeout(DEADLINE_S):
        calls = Calls(channel)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            progress = SnapshotTransferLogger("sent", 2, MARK, FakeClock())
            await snapshots.send(cast("grpc.aio.Channel", calls), HELLO, MESSAGE, slow(calls), progress)
    assert to_error(caught.value).message == "disk full on /there"


async def test_aborted_transfer_leaves_nothing() -> None:
    receiver = Receiver()

    async def broken() -> AsyncIterator[bytes]:
        yield b"x"
        raise SwarmError(Code.CORRUPT, "the file is damaged")

    async with connected(receiver) as channel:
        with pytest.raises(SwarmError, match="damaged"):
            await snapshots.send(
                channel, HELLO, MESSAGE, broken(), SnapshotTransferLogger("sent", 2, MARK, FakeClock())
            )
    assert not receiver.finished and receiver.took == []


START = pb.SnapshotStart(hello=HELLO)


async def raw(channel: grpc.aio.Channel, *pieces: pb.SnapshotChunk) -> str:
    """Send these pieces and end; return the refusal."""
    call: Any = channel.stream_stream(
        INSTALL_METHOD,
        request_serializer=pb.SnapshotChunk.SerializeToString,
        response_deserializer=pb.InstallSnapshotResponse.FromString,
    )(iter(pieces))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        while await call.read() is not grpc.aio.EOF:
            pass
    return to_error(caught.value).message


async def test_malformed_snapshot_stream_is_rejected() -> None:
    start = pb.SnapshotChunk(start=pb.SnapshotStart(hello=HELLO, message=to_proto(MESSAGE)))
    of_another = Message(MessageKind.SNAPSHOT, 3, 2, 3, snapshot=MARK)
    vote = Message(MessageKind.VOTE, 1, 2, 3)
    receiver = Receiver()
    async with connected(receiver) as channel:
        assert "unknown kind" in await raw(channel, pb.SnapshotChunk(start=START))
        for message in (of_another, vote):
            wrong = pb.SnapshotStart(hello=HELLO, message=to_proto(message))
            assert "has an invalid Raft message" in await raw(channel, pb.SnapshotChunk(start=wrong))
        assert "in the middle of a chunk" in await raw(
            channel, start, pb.SnapshotChunk(data=b"x", more=True), pb.SnapshotChunk(end=True)
        )
        assert "was interrupted" in await raw(channel, start, pb.SnapshotChunk(data=b"x"))
        assert "was interrupted" in await raw(channel)
    assert receiver.took == []
