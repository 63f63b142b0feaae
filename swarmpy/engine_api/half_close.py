"""Serving of clients that close their sending side after a request, as `nc -N` and `socat` do.

aiohttp mistakes the end of input for a disconnect, and cancels the handler. On a UNIX socket, only a real disconnect
sets POLLHUP.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Awaitable, Callable
from typing import Final, cast

from aiohttp import web

CLOSE_CHECK_INTERVAL_S: Final = 0.5
_IDLE_ITERATIONS: Final = 10
"""aiohttp needs about three iterations of the event loop to pass a request that it has parsed to the middleware."""


def is_disconnected(transport: asyncio.BaseTransport) -> bool:
    """Return whether the peer of a UNIX socket has closed both directions, even if input remains unread."""
    poller = select.poll()
    poller.register(transport.get_extra_info("socket").fileno(), select.POLLHUP)
    return bool(poller.poll(0))


class HalfCloseProtocol(asyncio.Protocol):
    """Wraps aiohttp's protocol. After the end of input, it closes the connection once all requests have a response."""

    def __init__(self, inner: asyncio.Protocol) -> None:
        self._inner = inner
        self._request: web.BaseRequest | None = None
        self._next_check: asyncio.Handle | None = None
        self.has_input_ended = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._inner.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        self._inner.data_received(data)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._next_check is not None:
            self._next_check.cancel()
        self._inner.connection_lost(error)

    def eof_received(self) -> bool:
        self.has_input_ended = True
        self._check()
        return True

    def track(self, request: web.BaseRequest, task: asyncio.Task[object]) -> None:
        """Keep the connection open until `task` has sent the response to a request."""
        self._request = request
        task.add_done_callback(self._finish_request)
        self._check()

    def _finish_request(self, _task: object) -> None:
        self._request = None
        self._check()

    def _check(self, idle_iterations: int = 0) -> None:
        if not self.has_input_ended or self._transport.is_closing():
            return
        if self._next_check is not None:
            self._next_check.cancel()
        loop = asyncio.get_running_loop()
        is_truncated = self._request is not None and not self._request.content.is_eof()
        if is_truncated or idle_iterations >= _IDLE_ITERATIONS or is_disconnected(self._transport):
            self._transport.close()
        elif self._request is None:
            self._next_check = loop.call_soon(self._check, idle_iterations + 1)
        else:
            self._next_check = loop.call_later(CLOSE_CHECK_INTERVAL_S, self._check)


@web.middleware
async def track_requests(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Report each request to its connection's `HalfCloseProtocol`."""
    protocol, task = request.transport and request.transport.get_protocol(), asyncio.current_task()
    if isinstance(protocol, HalfCloseProtocol) and task is not None:
        protocol.track(request, task)
    return await handler(request)


async def listen(runner: web.AppRunner, sock: socket.socket) -> asyncio.Server:
    """Serve an aiohttp runner on a bound UNIX socket.

    Set the runner up before this call, and close the returned server before cleaning the runner up.
    """
    make_protocol = cast(web.Server, runner.server)
    loop = asyncio.get_running_loop()
    return await loop.create_server(lambda: HalfCloseProtocol(make_protocol()), sock=sock, backlog=socket.SOMAXCONN)
