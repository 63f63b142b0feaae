"""Relay between a TCP socket and a `TaskAccess.Dial` call. The client and the node each run one."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

from swarmpy.api.v1.task_access_pb2 import DialMessage
from swarmpy.util.aio.exception_groups import unwrap_exception_group

READ_BYTES: Final = 256 * 1024
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)  # SO_LINGER with a zero timeout

Send = Callable[[DialMessage], Awaitable[None]]


async def relay(sock: socket.socket, incoming: AsyncIterator[DialMessage], send: Send) -> None:
    """Copy data both ways until `sock` has reached EOF and `incoming` has ended. Each direction closes separately.

    After a failure or a cancellation, closing the socket resets it, so that its peer cannot mistake a truncated stream
    for a complete one.

    Raises:
        OSError: the connection was reset, at either end.
    """
    sock.setblocking(False)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                group.create_task(_socket_to_call(sock, send))
                group.create_task(_call_to_socket(incoming, sock))
    except BaseException:
        reset_on_close(sock)
        raise


def reset_on_close(sock: socket.socket) -> None:
    """Make `sock.close()` send RST instead of FIN."""
    with contextlib.suppress(OSError):  # macOS rejects options on a socket that is already reset
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)


async def _socket_to_call(sock: socket.socket, send: Send) -> None:
    loop = asyncio.get_running_loop()
    while data := await loop.sock_recv(sock, READ_BYTES):
        await send(DialMessage(data=data))
    await send(DialMessage(eof=True))


async def _call_to_socket(incoming: AsyncIterator[DialMessage], sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    has_eof = False
    async for message in incoming:
        if message.eof:
            has_eof = True
            sock.shutdown(socket.SHUT_WR)
        else:
            await loop.sock_sendall(sock, message.data)
    if not has_eof:
        raise ConnectionResetError(errno.ECONNRESET, "the other end is gone")
