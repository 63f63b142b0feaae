"""The per-task DNS server. Its UDP and TCP sockets are in the task's network namespace, which identifies the client."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final, NamedTuple

from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.dns import wire
from swarmpy.worker.dataplane.dns.forwarder import Forwarder, ForwardRequest, Upstream
from swarmpy.worker.dataplane.dns.responder import MAX_TCP_BYTES, Responder
from swarmpy.worker.dataplane.dns.tcp import TcpServer
from swarmpy.worker.dataplane.dns.udp import receive_burst
from swarmpy.worker.dataplane.dns.wire import Query, RCode

MAX_FORWARDED: Final = 256
MAX_CONNECTIONS: Final = 32


class DnsResponderPair(NamedTuple):
    """The UDP and TCP responders shared by the tasks that have the same networks, stack and service."""

    udp: Responder
    tcp: Responder


class _SwitchableResponder:
    """An indirection that lets open TCP connections switch responder when the task's networks change."""

    def __init__(self, responder: Responder) -> None:
        self.responder = responder

    def reply(self, packet: bytes) -> bytes | Query | None:
        return self.responder.reply(packet)


class TaskDnsServer:
    """Serves DNS on a task's sockets, which it owns, until `close`.

    Args:
        upstream: returns the servers for external names, or None if this task's queries are not forwarded.
    """

    def __init__(
        self,
        udp: socket.socket,
        *,
        responders: DnsResponderPair,
        forwarder: Forwarder,
        upstream: Callable[[], Upstream | None],
        clock: Clock,
    ) -> None:
        self._udp = udp
        self._forwarder = forwarder
        self._upstream = upstream
        self._forwarding: set[asyncio.Task[None]] = set()
        self._responder = responders.udp
        self._tcp_replies = _SwitchableResponder(responders.tcp)
        self._tcp = TcpServer(
            clock=clock,
            near=self._tcp_replies,
            far=self._tcp_replies,
            on_deferred=self._forward_tcp,
            max_connections=MAX_CONNECTIONS,
        )
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(udp, self._readable)

    async def start(self, tcp: socket.socket) -> None:
        """Start serving TCP on a listening socket."""
        await self._tcp.start(tcp)

    def set_responders(self, responders: DnsResponderPair) -> None:
        """Switch to the responders of another set of networks."""
        self._responder, self._tcp_replies.responder = responders

    def expire(self) -> None:
        """Close idle TCP connections."""
        self._tcp.expire()

    async def close(self) -> None:
        """Stop serving and close the sockets, which would otherwise keep the namespace alive."""
        self._loop.remove_reader(self._udp)
        self._udp.close()
        asked = tuple(self._forwarding)
        for task in asked:
            task.cancel()
        await asyncio.gather(*asked, return_exceptions=True)
        await self._tcp.close()

    def _readable(self) -> None:
        reply, responses = self._responder.reply, []
        for packet, client in receive_burst(self._udp):
            response = reply(packet)
            if isinstance(response, bytes):
                responses.append((response, client))
            elif response is not None:
                self._forward_udp(packet, response, client)
        for response, client in responses:
            self._send(response, client)

    def _send(self, response: bytes, client: tuple[str, int]) -> None:
        try:
            self._udp.sendto(response, client)
        except OSError:  # send buffer full or client gone; clients retry
            self._responder.count("lost")

    def _forward_udp(self, packet: bytes, query: Query, client: tuple[str, int]) -> None:
        asked = query.edns.payload_bytes if query.edns else wire.PLAIN_PAYLOAD_BYTES
        request = ForwardRequest(packet, query, tcp=False, limit_bytes=max(wire.PLAIN_PAYLOAD_BYTES, asked))
        self._forward(request, self._responder, lambda response: self._send(response, client))

    def _forward_tcp(self, packet: bytes, query: Query, send: Callable[[bytes], None]) -> None:
        request = ForwardRequest(packet, query, tcp=True, limit_bytes=MAX_TCP_BYTES)
        self._forward(request, self._tcp_replies.responder, send)

    def _forward(self, request: ForwardRequest, responder: Responder, send: Callable[[bytes], None]) -> None:
        """Forward a query upstream, or send an error response at once if that is not possible."""
        upstream = self._upstream()
        if upstream is None:
            # Forwarding is off. Use NXDOMAIN, because musl's resolver waits 5 s after REFUSED or SERVFAIL.
            send(responder.refuse(request.packet, request.query, RCode.NXDOMAIN))
            return

        def done(response: bytes | None) -> None:
            if response is None:
                response = responder.refuse(request.packet, request.query, RCode.SERVFAIL)
            else:
                responder.count("forwarded")
            send(response)

        if len(self._forwarding) >= MAX_FORWARDED:
            done(None)
            return
        task = self._forwarder.forward(request, upstream, done)
        if task is not None:
            self._forwarding.add(task)
            task.add_done_callback(self._forwarding.discard)
