"""The per-task DNS server. Its UDP and TCP sockets are in the task's network namespace, which identifies the client."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final, NamedTuple

from swarmpy.clock import Clock
from swarmpy.worker.dataplane.dns import wire
from swarmpy.worker.dataplane.dns.answers import TCP_BYTES, Responder
from swarmpy.worker.dataplane.dns.forward import Forwarder, Request, Upstream
from swarmpy.worker.dataplane.dns.tcp import TcpServer
from swarmpy.worker.dataplane.dns.udp import received
from swarmpy.worker.dataplane.dns.wire import Query, RCode

MOST_FORWARDED: Final = 256
MOST_CONNECTIONS: Final = 32


class Responders(NamedTuple):
    """The UDP and TCP responders shared by tasks on the same set of networks."""

    udp: Responder
    tcp: Responder


class _Replies:
    """An indirection that lets open TCP connections switch responder when the task's networks change."""

    def __init__(self, responder: Responder) -> None:
        self.responder = responder

    def reply(self, packet: bytes) -> bytes | Query | None:
        return self.responder.reply(packet)


class TaskServer:
    """Serves DNS on a task's sockets, which it owns, until `close`.

    Args:
        upstream: returns the servers for external names, or None if this task's queries are not forwarded.
    """

    def __init__(
        self,
        udp: socket.socket,
        *,
        responders: Responders,
        forwarder: Forwarder,
        upstream: Callable[[], Upstream | None],
        clock: Clock,
    ) -> None:
        self._udp = udp
        self._forwarder = forwarder
        self._upstream = upstream
        self._asked: set[asyncio.Task[None]] = set()
        self._responder = responders.udp
        self._tcp_replies = _Replies(responders.tcp)
        self._tcp = TcpServer(
            clock=clock,
            near=self._tcp_replies,
            far=self._tcp_replies,
            outside=self._outside_by_tcp,
            max_connections=MOST_CONNECTIONS,
        )
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(udp, self._readable)

    async def start(self, tcp: socket.socket) -> None:
        """Start serving TCP on a listening socket."""
        await self._tcp.start(tcp)

    def answer_with(self, responders: Responders) -> None:
        """Switch to the responders of another set of networks."""
        self._responder, self._tcp_replies.responder = responders

    def expire(self) -> None:
        """Close idle TCP connections."""
        self._tcp.expire()

    async def close(self) -> None:
        """Stop serving and close the sockets, which would otherwise keep the namespace alive."""
        self._loop.remove_reader(self._udp)
        self._udp.close()
        asked = tuple(self._asked)
        for task in asked:
            task.cancel()
        await asyncio.gather(*asked, return_exceptions=True)
        await self._tcp.close()

    def _readable(self) -> None:
        reply, answers = self._responder.reply, []
        for packet, asker in received(self._udp):
            answer = reply(packet)
            if isinstance(answer, bytes):
                answers.append((answer, asker))
            elif answer is not None:
                self._outside_by_udp(packet, answer, asker)
        for answer, asker in answers:
            self._send(answer, asker)

    def _send(self, answer: bytes, asker: tuple[str, int]) -> None:
        try:
            self._udp.sendto(answer, asker)
        except OSError:  # send buffer full or client gone; clients retry
            self._responder.count("lost")

    def _outside_by_udp(self, packet: bytes, query: Query, asker: tuple[str, int]) -> None:
        asked = query.edns.payload_bytes if query.edns else wire.PLAIN_PAYLOAD_BYTES
        request = Request(packet, query, tcp=False, limit_bytes=max(wire.PLAIN_PAYLOAD_BYTES, asked))
        self._forward(request, self._responder, lambda answer: self._send(answer, asker))

    def _outside_by_tcp(self, packet: bytes, query: Query, send: Callable[[bytes], None]) -> None:
        request = Request(packet, query, tcp=True, limit_bytes=TCP_BYTES)
        self._forward(request, self._tcp_replies.responder, send)

    def _forward(self, request: Request, responder: Responder, send: Callable[[bytes], None]) -> None:
        """Forward a query upstream, or send an error response at once if that is not possible."""
        upstream = self._upstream()
        if upstream is None:
            # Forwarding is off. Use NXDOMAIN, because musl's resolver waits 5 s after REFUSED or SERVFAIL.
            send(responder.refuse(request.packet, request.query, RCode.NXDOMAIN))
            return

        def done(answer: bytes | None) -> None:
            if answer is None:
                answer = responder.refuse(request.packet, request.query, RCode.SERVFAIL)
            else:
                responder.count("forwarded")
            send(answer)

        if len(self._asked) >= MOST_FORWARDED:
            done(None)
            return
        task = self._forwarder.ask(request, upstream, done)
        if task is not None:
            self._asked.add(task)
            task.add_done_callback(self._asked.discard)
