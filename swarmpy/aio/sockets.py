"""Socket operations that are safe to cancel."""

from __future__ import annotations

import asyncio
import socket
from typing import Any


async def accept_connection(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Return the next connection of a non-blocking listener, and the peer's address.

    `loop.sock_accept` leaks a connection that arrives just as it is cancelled. This leaves it in the listen queue.
    """
    while True:
        try:
            sock, peer = listener.accept()
        except BlockingIOError:
            await wait_readable(listener.fileno())
        else:
            sock.setblocking(False)
            return sock, peer


async def wait_readable(descriptor: int) -> None:
    """Wait without reading. `loop.sock_recv` can lose data when it is cancelled."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)
