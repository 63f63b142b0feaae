"""HTTP connection hijacking: a raw bidirectional stream, as `attach` and `exec` use it.

aiohttp would parse further input as the next request. So the transport gets our own asyncio protocol, which takes the
input and delegates everything else to aiohttp's protocol.
"""

from __future__ import annotations

import array
import asyncio
import contextlib
import fcntl
import termios
from collections.abc import AsyncIterator
from typing import Any, Final

from aiohttp import web

from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.half_close import CLOSE_CHECK_INTERVAL_S, HalfCloseProtocol, is_disconnected

_MAX_INPUT_BUFFER_BYTES: Final = 512 * 1024
_LINGER_S: Final = 1.0
_HEADER_READ_TIMEOUT_S: Final = 0.05
_POLL_INTERVAL_S: Final = 0.001


class _InputProtocol(asyncio.Protocol):
    """Buffers client input with backpressure, and forwards write flow control to aiohttp's protocol, `inner`."""

    def __init__(self, inner: Any, transport: asyncio.Transport) -> None:
        self._inner = inner
        self._transport = transport
        self._chunks: list[bytes] = []
        self._size_bytes = 0
        self._eof = isinstance(inner, HalfCloseProtocol) and inner.has_input_ended
        self._changed = asyncio.Event()
        self.lost = asyncio.Event()

    async def read(self) -> bytes:
        """Wait for input and return all that is buffered; return empty bytes at EOF."""
        while not self._chunks and not self._eof:
            self._changed.clear()
            await self._changed.wait()
        chunks, self._chunks = self._chunks, []
        if self._size_bytes >= _MAX_INPUT_BUFFER_BYTES:
            self._transport.resume_reading()
        self._size_bytes = 0
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def data_received(self, data: bytes) -> None:
        self._chunks.append(data)
        was_full = self._size_bytes >= _MAX_INPUT_BUFFER_BYTES
        self._size_bytes += len(data)
        if self._size_bytes >= _MAX_INPUT_BUFFER_BYTES and not was_full:
            self._transport.pause_reading()
        self._changed.set()

    def eof_received(self) -> bool:
        self._end()
        return True  # keep the connection open for output

    def _end(self) -> None:
        self._eof = True
        self._changed.set()

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        self._end()
        self.lost.set()
        self._inner.connection_lost(error)


class _UnframedResponse(web.StreamResponse):
    """A response without chunked encoding or a length, which ends when the connection closes."""

    _length_check = False


class HijackedConnection:
    """A hijacked HTTP connection. Create it with `open` and finish with `close`."""

    def __init__(self, response: web.StreamResponse, protocol: _InputProtocol, transport: asyncio.Transport) -> None:
        self._response = response
        self._transport = transport
        self._protocol = protocol

    @classmethod
    async def open(cls, request: web.Request, content_type: str) -> HijackedConnection:
        """Send the response headers and take over the connection. The request body must have been read."""
        transport = request.transport
        if not isinstance(transport, asyncio.Transport):
            raise ApiError(500, "the connection is closed")
        protocol = _InputProtocol(transport.get_protocol(), transport)
        transport.set_protocol(protocol)
        upgrade = request.headers.get("upgrade", "")
        response = _UnframedResponse(
            status=101 if upgrade else 200,
            reason="UPGRADED" if upgrade else "OK",
            headers={
                "Content-Type": content_type,
                **({"Connection": "Upgrade", "Upgrade": upgrade} if upgrade else {}),
            },
        )
        response.force_close()
        await response.prepare(request)
        await _wait_until_headers_read(transport)
        return cls(response, protocol, transport)

    async def write(self, data: bytes) -> None:
        """Send output, waiting while the client is not reading. Output for a disconnected client is dropped."""
        try:
            await self._response.write(data)
        except ConnectionError:
            self._protocol.lost.set()

    async def wait_disconnected(self) -> None:
        """Return when the client has closed the connection."""
        await self._protocol.lost.wait()

    async def detect_close(self) -> None:
        """Make `wait_disconnected` return once the client has closed the connection, even if input remains unread.

        This polls the socket, because a read cannot tell a close from a half-close. Without polling, only a failed
        write would reveal the close.
        """
        while not self._transport.is_closing() and not is_disconnected(self._transport):  # noqa: ASYNC110  # no event
            await asyncio.sleep(CLOSE_CHECK_INTERVAL_S)
        self._protocol.lost.set()

    async def input(self) -> AsyncIterator[bytes]:
        """Yield the client's input until it half-closes the connection."""
        while data := await self._protocol.read():
            yield data

    async def close(self) -> web.StreamResponse:
        """End the output and return the response for aiohttp.

        Remaining input is read and discarded, because closing with unread input could make the client lose the last
        output.
        """
        with contextlib.suppress(ConnectionError, TimeoutError):  # the client is gone, or keeps its side open
            await self._response.write_eof()
            self._transport.write_eof()
            async with asyncio.timeout(_LINGER_S):
                while await self._protocol.read():
                    pass
        return self._response


async def _wait_until_headers_read(transport: asyncio.Transport) -> None:
    """Wait briefly until the client has read the headers. docker-py loses data that arrives in the same read."""
    sock = transport.get_extra_info("socket")
    queued = array.array("i", [0])
    deadline_s = asyncio.get_running_loop().time() + _HEADER_READ_TIMEOUT_S
    while sock is not None and asyncio.get_running_loop().time() < deadline_s:
        try:
            fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, queued)
        except OSError:
            return
        if queued[0] == 0:
            return
        await asyncio.sleep(_POLL_INTERVAL_S)
