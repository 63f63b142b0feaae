"""DNS over TCP (RFC 7766): any number of messages per connection, each with a two-byte length prefix."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final, Protocol, cast

from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.dataplane.dns.udp import is_loopback
from swarmpy.worker.dataplane.dns.wire import Query
from swarmpy.worker.dataplane.sockets import BACKLOG

MAX_CONNECTIONS: Final = 256
IDLE_TIMEOUT_S: Final = 10.0
SWEEP_INTERVAL_S: Final = 1.0
_MAX_PIPELINED: Final = 64  # queries answered before yielding to the event loop


Send = Callable[[bytes], None]
DeferredHandler = Callable[[bytes, Query, Send], None]


class PacketResponder(Protocol):
    """Answers query packets (see `swarmpy.worker.dataplane.dns.responder.Responder`)."""

    def reply(self, packet: bytes) -> bytes | Query | None: ...


class TcpServer:
    """Accepts DNS connections on a listening socket. Run `sweep` alongside it to close idle ones.

    Above `max_connections` the longest-idle connection is closed, so a client cannot lock others out by holding
    connections open.

    Args:
        on_deferred: answers the queries that the responders for local (`near`) and remote (`far`) clients cannot answer
            at once; None if there are no such queries.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        near: PacketResponder,
        far: PacketResponder,
        on_deferred: DeferredHandler | None = None,
        max_connections: int = MAX_CONNECTIONS,
    ) -> None:
        self._clock = clock
        self._on_deferred = on_deferred
        self._local = near
        self._remote = far
        self._max = max_connections
        self._server: asyncio.Server | None = None
        self._own_address = ""
        self._active: dict[DnsConnection, float] = {}  # in the order of last activity
        self._has_connections = asyncio.Event()

    async def start(self, sock: socket.socket) -> None:
        """Serve on a listening socket, and take ownership of it."""
        self._own_address = sock.getsockname()[0]
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(self._connection, sock=sock, backlog=BACKLOG)

    def _connection(self) -> DnsConnection:
        return DnsConnection(self._responder, self._on_activity, self._active.pop, self._on_deferred)

    def _responder(self, host: str) -> PacketResponder:
        return self._local if host == self._own_address or is_loopback(host) else self._remote

    def _on_activity(self, connection: DnsConnection) -> None:
        self._active.pop(connection, None)
        self._active[connection] = self._clock.monotonic()
        self._has_connections.set()
        if len(self._active) > self._max:
            oldest = next(iter(self._active))
            del self._active[oldest]
            oldest.abort()

    @property
    def connections(self) -> int:
        return len(self._active)

    async def sweep(self) -> None:
        """Periodically close idle connections until cancelled. No timer runs while there is no connection."""
        while True:
            if not self._active:
                self._has_connections.clear()
                await self._has_connections.wait()
            await self._clock.sleep(until_tick_s(self._clock, SWEEP_INTERVAL_S))
            self.expire()

    def expire(self) -> None:
        """Close connections that have been idle for `IDLE_TIMEOUT_S`."""
        oldest_s = self._clock.monotonic() - IDLE_TIMEOUT_S
        for connection in [c for c, seen_s in self._active.items() if seen_s <= oldest_s]:
            connection.close()

    async def close(self) -> None:
        """Stop accepting and close all connections."""
        for connection in tuple(self._active):
            connection.close()
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()


class DnsConnection(asyncio.Protocol):
    """One client connection. Splits the stream into queries and answers them in order.

    Args:
        responder: returns the responder for a client address.
        on_activity: called with the connection on any activity.
        on_closed: called with `(connection, None)` when it closes.
        on_deferred: handles queries that cannot be answered at once, such as those for external names. Its responses
            may be sent out of order.
    """

    def __init__(
        self,
        responder: Callable[[str], PacketResponder],
        on_activity: Callable[[DnsConnection], None],
        on_closed: Callable[[DnsConnection, None], object],
        on_deferred: DeferredHandler | None = None,
    ) -> None:
        self._on_deferred = on_deferred
        self._choose = responder
        self._on_activity = on_activity
        self._on_closed = on_closed
        self._buffer = bytearray()
        self._paused = False
        self._scheduled: asyncio.Handle | None = None
        self._transport: asyncio.Transport
        self._responder: PacketResponder

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transport is only duck-typed
        self._responder = self._choose(transport.get_extra_info("peername")[0])
        self._on_activity(self)

    def data_received(self, data: bytes) -> None:
        self._on_activity(self)
        self._buffer += data
        self._process_buffer()

    def _process_buffer(self) -> None:
        self._scheduled = None
        for _ in range(_MAX_PIPELINED):
            if self._paused or self._transport.is_closing():
                return
            size = int.from_bytes(self._buffer[:2], "big")
            if len(self._buffer) < 2 + size or len(self._buffer) < 2:
                self._transport.resume_reading()
                return
            packet = bytes(self._buffer[2 : 2 + size])
            del self._buffer[: 2 + size]
            response = self._responder.reply(packet)
            if isinstance(response, bytes):
                self._send(response)
            elif response is not None and self._on_deferred is not None:
                self._on_deferred(packet, response, self._send)
            else:
                self.close()  # nothing useful can follow garbage on a stream
                return
        # Backpressure: answer the buffered queries before reading more.
        self._transport.pause_reading()
        self._scheduled = asyncio.get_running_loop().call_soon(self._process_buffer)

    def _send(self, response: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(len(response).to_bytes(2, "big") + response)

    def pause_writing(self) -> None:
        self._paused = True
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._paused = False
        if self._scheduled is None:
            self._process_buffer()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._scheduled is not None:
            self._scheduled.cancel()
        self._on_closed(self, None)

    def abort(self) -> None:
        """Abort the connection. A graceful close would wait for a client that is not reading."""
        self._transport.abort()

    def close(self) -> None:
        """Close the connection after flushing responses, or abort it if the client is not reading."""
        if self._paused or self._transport.is_closing():
            self._transport.abort()
        else:
            self._transport.close()
