"""gRPC over an existing connection, with either side as the client.

grpc cannot use an open connection, so it is given a private UNIX socket and the bytes are relayed between the two.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import tempfile
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Final, Protocol

import grpc.aio

from swarmpy.image_build.buildkit.api.session_pb2 import BytesMessage
from swarmpy.rpc.dial import unix_channel
from swarmpy.util.aio.cancellation import accept_connection

_CHUNK_BYTES: Final = 256 * 1024


class Connection(Protocol):
    """A bidirectional byte stream. `input` ends when the peer stops sending."""

    async def write(self, data: bytes) -> None: ...

    def input(self) -> AsyncIterator[bytes]: ...


class GrpcByteStream:
    """A byte stream carried in the messages of a streaming gRPC call."""

    def __init__(
        self, messages: AsyncIterable[BytesMessage], write: Callable[[BytesMessage], Awaitable[object]]
    ) -> None:
        self._messages = messages
        self._write = write

    async def write(self, data: bytes) -> None:
        await self._write(BytesMessage(data=data))

    async def input(self) -> AsyncIterator[bytes]:
        async for message in self._messages:
            yield message.data


async def serve(connection: Connection, server: grpc.aio.Server) -> None:
    """Run `server` for the client on `connection`, and stop it when the client disconnects."""
    with tempfile.TemporaryDirectory(prefix="grpc-") as directory:
        path = Path(directory, "s")
        server.add_insecure_port(f"unix:{path}")
        await server.start()
        try:
            await relay(connection, *await asyncio.open_unix_connection(path))
        finally:
            await server.stop(0)


async def run_client(
    connection: Connection, register: Callable[[grpc.aio.Channel], contextlib.AbstractContextManager[None]]
) -> None:
    """Open a gRPC channel to the server at the other end of `connection`.

    The channel is passed to `register`, whose context stays entered until the connection ends.
    """
    with tempfile.TemporaryDirectory(prefix="grpc-") as directory, socket.socket(socket.AF_UNIX) as listening:
        path = Path(directory, "s")
        listening.bind(str(path))
        listening.listen(1)
        listening.setblocking(False)
        async with unix_channel(path) as channel:
            channel.get_state(try_to_connect=True)
            with register(channel):
                accepted, _ = await accept_connection(listening)
                await relay(connection, *await asyncio.open_unix_connection(sock=accepted))


async def relay(connection: Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Relay bytes in both directions until either side closes."""

    async def outbound() -> None:
        while data := await reader.read(_CHUNK_BYTES):
            await connection.write(data)

    async def inbound() -> None:
        async for data in connection.input():
            writer.write(data)
            await writer.drain()

    tasks = [asyncio.create_task(direction()) for direction in (outbound, inbound)]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        writer.close()  # close first: this task may be cancelled during the wait below
        for direction in tasks:
            direction.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)  # errors only mean that a side has disconnected
