"""The server side of a TLS connection that can be half-closed.

asyncio's TLS transport ends a connection at the peer's close_notify. Docker's client sends that alert at the end of a
command's input, and still expects the output.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

READ_BYTES: Final = 64 * 1024


class TlsStream:
    """TLS over a non-blocking socket, for one reading and one writing task. Failures raise OSError."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext) -> None:
        self._sock = sock
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._send_lock = asyncio.Lock()

    async def handshake(self, run: Callable[[Callable[[], None]], Awaitable[None]]) -> None:
        """Perform the handshake, computing each step with `run`. Do not use the stream after cancelling this."""
        while True:
            await self._exchange()
            try:
                await run(self._tls.do_handshake)
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError:
                await self._flush()  # send the TLS alert that tells the client why the handshake failed
                raise
            await self._flush()
            return

    @property
    def protocol(self) -> str | None:
        """The protocol that was negotiated with ALPN."""
        return self._tls.selected_alpn_protocol()

    @property
    def client_certificate(self) -> bytes | None:
        """The client's verified certificate in DER, if it presented one."""
        return self._tls.getpeercert(binary_form=True)

    async def read(self) -> bytes:
        """Return the next data, or empty bytes once the client has sent close_notify."""
        while True:
            # Each TLS read returns one record of at most 16 kB. Join the records, since relaying each one is slow.
            records = []
            try:
                while record := self._tls.read(READ_BYTES):
                    records.append(record)
            except ssl.SSLWantReadError:
                if not records:
                    await self._exchange()
                    continue
            return b"".join(records)

    async def write(self, data: bytes) -> None:
        self._tls.write(data)
        await self._flush()

    async def write_eof(self) -> None:
        """Send close_notify, and shut down the sending side of the socket."""
        with contextlib.suppress(ssl.SSLError):  # raised unless the client's own close_notify has arrived
            self._tls.unwrap()
        await self._flush()
        self._sock.shutdown(socket.SHUT_WR)

    async def wait_disconnected(self) -> None:
        """Discard input until the client closes its socket."""
        while await self._receive():
            pass

    async def _exchange(self) -> None:
        """Send the pending output, and wait for more input."""
        await self._flush()
        if not (data := await self._receive()):
            raise ConnectionResetError("the client closed the connection")
        self._incoming.write(data)

    async def _receive(self) -> bytes:
        await asyncio.sleep(0)  # sock_recv does not yield while data is available, so a fast client would starve others
        return await asyncio.get_running_loop().sock_recv(self._sock, READ_BYTES)

    async def _flush(self) -> None:
        if self._outgoing.pending:
            async with self._send_lock:
                await asyncio.get_running_loop().sock_sendall(self._sock, self._outgoing.read())
