"""Connections to log receivers over UDP, TCP, TLS and Unix sockets."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from swarmpy.model.logs.receivers import TCP, TLS, UDP, UNIX, UNIXGRAM, LogReceiver
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.aio.workarounds import abort

if TYPE_CHECKING:
    from ssl import SSLContext

CONNECT_TIMEOUT_S: Final = 10.0
SEND_TIMEOUT_S: Final = 30.0
UDP_DATAGRAMS_PER_S: Final = 10_000
"""UDP has no flow control, and an unpaced burst overflows the socket buffer of a healthy receiver."""
_MAX_ACK_BYTES: Final = 4096
_MAX_UNSENT_BYTES: Final = 64 * 1024
_TCP_NOTSENT_LOWAT: Final = 25  # Pythons that were built against old kernel headers lack the constant


class LogBatchRejectedError(Exception):
    """The receiver rejected a batch, and would reject it again."""


class LogReceiverConnection(Protocol):
    """An open connection to a log receiver."""

    async def send(self, messages: Sequence[bytes]) -> None:
        """Send a batch of messages.

        Raises:
            OSError: if sending fails; it can be retried.
            LogBatchRejectedError: if the receiver rejects them permanently.
        """


class _DatagramConnection:
    def __init__(self, sender: socket.socket) -> None:
        self._sender = sender

    async def send(self, messages: Sequence[bytes]) -> None:
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(SEND_TIMEOUT_S):
            for message in messages:
                await loop.sock_sendall(self._sender, message)
        if self._sender.family != socket.AF_UNIX:
            await asyncio.sleep(len(messages) / UDP_DATAGRAMS_PER_S)


class _StreamConnection:
    """A stream connection. If the protocol has acknowledgements, it waits for one after each message."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, expects_ack: bool) -> None:
        self._reader = reader
        self._writer = writer
        self._expects_ack = expects_ack

    async def send(self, messages: Sequence[bytes]) -> None:
        if self._reader.at_eof():
            raise ConnectionResetError("the receiver has closed the connection")
        async with asyncio.timeout(SEND_TIMEOUT_S):
            if not self._expects_ack:
                self._writer.write(b"".join(messages))  # writelines would make one TLS record per message
                await self._writer.drain()
                return
            for message in messages:
                self._writer.write(message)
                await self._read_ack()

    async def _read_ack(self) -> None:
        response = b""
        while piece := await self._reader.read(_MAX_ACK_BYTES):
            response += piece
            try:
                msgspec.msgpack.decode(response, type=dict[str, str])
            except msgspec.DecodeError:  # incomplete; keep reading
                if len(response) > _MAX_ACK_BYTES:
                    break
            else:
                return
        raise ConnectionResetError("the receiver did not acknowledge a message")


@asynccontextmanager
async def connect(
    receiver: LogReceiver, make_ssl_context: Callable[[], SSLContext] | None = None, *, is_answered: bool = False
) -> AsyncIterator[LogReceiverConnection]:
    """Connect to a log receiver for the duration of the block.

    Args:
        make_ssl_context: builds the SSL context for a TLS connection. It may read files.
        is_answered: the receiver acknowledges each message.

    Raises:
        OSError: if the receiver is unreachable.
    """
    if receiver.protocol in (UDP, UNIXGRAM):
        with await _datagram_socket(receiver) as sender:
            yield _DatagramConnection(sender)
        return
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        if receiver.protocol == UNIX:
            reader, writer = await asyncio.open_unix_connection(receiver.path)
        else:
            assert receiver.protocol in (TCP, TLS), "unknown log receiver protocol"
            context = await asyncio.to_thread(make_ssl_context) if make_ssl_context is not None else None
            reader, writer = await _open_stream(receiver, context)
    try:
        _limit_buffers(writer, is_tcp=receiver.protocol != UNIX)
        yield _StreamConnection(reader, writer, expects_ack=is_answered)
        writer.close()
        with suppress(OSError):  # every line has been written
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await writer.wait_closed()
    finally:
        abort(writer.transport)


def _limit_buffers(writer: asyncio.StreamWriter, *, is_tcp: bool) -> None:
    """Shrink the send buffers, so that `drain` returns only when the receiver has taken nearly all the data.

    With default buffers, lines would count as sent while they are still in this process, and a slow receiver would
    look hung while it works through megabytes in the kernel.
    """
    writer.transport.set_write_buffer_limits(high=1, low=0)
    if is_tcp:
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, _MAX_UNSENT_BYTES)


async def _open_stream(
    receiver: LogReceiver, context: SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to the first reachable address of the receiver."""
    name = receiver.host if context is not None else None
    *others, (_, last) = await _resolve(receiver, socket.SOCK_STREAM)
    for _, address in others:
        with suppress(OSError):
            return await asyncio.open_connection(*address[:2], ssl=context, server_hostname=name)
    return await asyncio.open_connection(*last[:2], ssl=context, server_hostname=name)


async def _resolve(receiver: LogReceiver, kind: socket.SocketKind) -> list[tuple[socket.AddressFamily, Any]]:
    """Resolve the receiver's host name to pairs of address family and socket address."""
    resolve = partial(socket.getaddrinfo, receiver.host, receiver.port, type=kind)
    return [(family, address) for family, _, _, _, address in await run_in_dedicated_thread(resolve, CONNECT_TIMEOUT_S)]


async def _datagram_socket(receiver: LogReceiver) -> socket.socket:
    family: socket.AddressFamily = socket.AF_UNIX
    address: Any = receiver.path
    if receiver.protocol == UDP:
        family, address = (await _resolve(receiver, socket.SOCK_DGRAM))[0]
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        sock.connect(address)
    except OSError:
        sock.close()
        raise
    return sock
