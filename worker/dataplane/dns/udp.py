"""DNS over UDP. The socket is read directly, in bounded bursts.

This handles 127,000-135,000 queries/s, against 119,000-130,000 with uvloop's DatagramProtocol (dnsperf, one core). The
burst limit also bounds how long a query flood can delay the load balancer on the same event loop.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from swarmpy.worker.dataplane.dns.responder import Responder
from swarmpy.worker.dataplane.dns.wire import Query

BURST: Final = 64
_READ_BYTES: Final = 4096
_RECEIVE_BUFFER_BYTES: Final = 1 << 20


DeferredHandler = Callable[[bytes, Query, Callable[[bytes], None]], None]


class SocketEventLoop(Protocol):
    """The subset of the event loop API that this module uses."""

    def add_reader(self, fd: socket.socket, callback: Callable[[], None], /) -> None: ...

    def remove_reader(self, fd: socket.socket, /) -> bool: ...


class UdpServer:
    """Answers queries on a UDP socket, which it owns, until `close`.

    Args:
        sock: bound UDP socket.
        near: answers local clients, whose source is loopback or the server's own address.
        far: answers all other clients.
        on_deferred: called with a query that `near` cannot answer at once, and a function to send the response.
    """

    def __init__(
        self,
        sock: socket.socket,
        *,
        loop: SocketEventLoop,
        near: Responder,
        far: Responder,
        on_deferred: DeferredHandler | None = None,
    ) -> None:
        sock.setblocking(False)
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < _RECEIVE_BUFFER_BYTES:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        self._sock = sock
        self._on_deferred = on_deferred
        self._loop = loop
        self._reply_local = near.reply
        self._reply_remote = far.reply
        self._own_address = sock.getsockname()[0]
        self.lost = 0  # responses that could not be sent
        loop.add_reader(sock, self._readable)

    def _readable(self) -> None:
        own, responses = self._own_address, []
        for packet, client in receive_burst(self._sock):
            host = client[0]
            reply = self._reply_local if host == own or is_loopback(host) else self._reply_remote
            response = reply(packet)
            if isinstance(response, bytes):
                responses.append((response, client))
            elif response is not None and self._on_deferred is not None:
                # This server never forwards, so a `Query` here is one that must be answered later.
                self._on_deferred(packet, response, partial(self._send, client))
        send = self._sock.sendto
        for response, client in responses:
            try:
                send(response, client)
            except OSError:  # send buffer full or client unreachable; clients retry
                self.lost += 1

    def _send(self, client: Any, response: bytes) -> None:
        try:
            self._sock.sendto(response, client)
        except OSError:  # the send buffer is full, the client is unreachable, or the socket was closed meanwhile
            self.lost += 1

    def close(self) -> None:
        """Stop serving and close the socket."""
        self._loop.remove_reader(self._sock)
        self._sock.close()


def receive_burst(sock: socket.socket) -> list[tuple[bytes, Any]]:
    """Return up to `BURST` pending datagrams, each with its sender.

    Reading them all before responding is faster: alternating reads and writes costs a sixth more per query.
    """
    receive, found = sock.recvfrom, []
    with contextlib.suppress(OSError):  # BlockingIOError: drained; other errors concern an earlier send
        for _ in range(BURST):
            found.append(receive(_READ_BYTES))  # noqa: PERF401 - what came before an error stays
    return found


def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address."""
    return host.startswith("127.") or host == "::1"
