"""Forwarding of DNS queries for external names to upstream servers, with timeouts and a concurrency limit.

Each query gets its own socket (and so source port) and a random ID. A response is accepted only if it comes from the
queried server and matches both the ID and the question.
"""

from __future__ import annotations

import asyncio
import enum
import ipaddress
import math
import random
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.dns import wire
from swarmpy.worker.dataplane.dns.wire import MalformedError, Query, RCode

PORT: Final = 53
MAX_IN_FLIGHT: Final = 1024
LOG_INTERVAL_S: Final = 60.0
_MAX_MESSAGE_BYTES: Final = 65535
_ROUNDS: Final = 2
log = structlog.get_logger()

SocketOpener = Callable[[Callable[[], socket.socket]], socket.socket]

_FAILURES: Final = frozenset((RCode.FORMERR, RCode.SERVFAIL, RCode.NOTIMP, RCode.REFUSED))
DEMOTION_S: Final = 10.0


class UpstreamResponseKind(enum.Enum):
    """The classification of an upstream response."""

    FOREIGN = enum.auto()  # does not match the query; ignore it
    FAILURE = enum.auto()  # error response; another server may succeed
    TRUNCATED = enum.auto()
    GOOD = enum.auto()


def classify_response(response: bytes, packet: bytes, query: Query) -> UpstreamResponseKind:
    """Classify an upstream server's response to `packet`, whose parsed form is `query`."""
    if len(response) < wire.HEADER_BYTES or response[:2] != packet[:2]:
        return UpstreamResponseKind.FOREIGN
    flags = int.from_bytes(response[2:4], "big")
    if not flags & wire.QR or (flags ^ query.flags) & wire.OPCODE_MASK:
        return UpstreamResponseKind.FOREIGN
    failed = flags & 0xF in _FAILURES
    questions = int.from_bytes(response[4:6], "big")
    if failed and questions == 0:
        return UpstreamResponseKind.FAILURE
    if questions != 1 or not _matches_question(response, query):
        return UpstreamResponseKind.FOREIGN
    if failed:
        return UpstreamResponseKind.FAILURE
    return UpstreamResponseKind.TRUNCATED if flags & wire.TC else UpstreamResponseKind.GOOD


def _matches_question(response: bytes, query: Query) -> bool:
    try:
        labels, end = wire.read_name(response, wire.HEADER_BYTES)
    except MalformedError:
        return False
    kind = query.qtype.to_bytes(2, "big") + query.qclass.to_bytes(2, "big")
    return labels == query.labels and response[end : end + 4] == kind


class UpstreamServerSelector:
    """Orders upstream servers as configured, but with recently unresponsive ones last."""

    def __init__(self) -> None:
        self._demoted_until_s: dict[str, float] = {}
        self._responded_s: dict[str, float] = {}

    def order(self, servers: Sequence[str], now_s: float) -> list[str]:
        self._demoted_until_s = {s: until_s for s, until_s in self._demoted_until_s.items() if until_s > now_s}
        return sorted(servers, key=lambda server: server in self._demoted_until_s)

    def record_timeout(self, server: str, now_s: float, *, asked_s: float) -> None:
        """Record that a server did not respond to a query sent at `asked_s`.

        A server that has answered another query since then is not demoted: it is up, and only slow for this name.
        """
        if self._responded_s.get(server, -math.inf) <= asked_s:
            self._demoted_until_s[server] = now_s + DEMOTION_S

    def record_response(self, server: str, now_s: float) -> None:
        """Record that a server responded."""
        self._demoted_until_s.pop(server, None)
        self._responded_s[server] = now_s


@dataclass(frozen=True, slots=True)
class ForwardTimeouts:
    """Timeouts per upstream server and per query. The total is below the 5 s after which resolvers retry."""

    try_s: float = 1.5
    total_s: float = 4.5


@dataclass(frozen=True, slots=True)
class ForwardRequest:
    """A query to forward. `tcp` is whether it arrived over TCP; `limit_bytes` is the client's maximum response size."""

    packet: bytes
    query: Query
    tcp: bool
    limit_bytes: int


@dataclass(frozen=True, slots=True)
class Upstream:
    """The upstream servers for a query, and a function that opens sockets in the right network namespace.

    `asker` identifies the client in logs.
    """

    servers: Sequence[str]
    open: SocketOpener
    asker: str


class Forwarder:
    """Forwards queries to upstream DNS servers. `run` must be running.

    Args:
        rng: generates query IDs; must be unpredictable.
        port: the port of the upstream servers.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        rng: random.Random,
        timeouts: ForwardTimeouts = ForwardTimeouts(),
        port: int = PORT,
        max_in_flight: int = MAX_IN_FLIGHT,
    ) -> None:
        self._clock = clock
        self._rng = rng
        self._timeouts = timeouts
        self._port = port
        self._max_in_flight = max_in_flight
        self._order = UpstreamServerSelector()
        self._group: asyncio.TaskGroup | None = None
        self._in_flight = 0
        self._logged_at_s: dict[str, float] = {}

    async def run(self) -> None:
        """Accept queries until cancelled. Queries still in flight are then cancelled too."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            try:
                await asyncio.get_running_loop().create_future()  # never done
            finally:
                self._group = None  # a closing TaskGroup accepts no new tasks

    def forward(
        self, request: ForwardRequest, upstream: Upstream, done: Callable[[bytes | None], None]
    ) -> asyncio.Task[None] | None:
        """Forward a query and call `done` with the response (with the client's ID), or with None if there is none.

        Return the forwarding task. If the query cannot be attempted, call `done(None)` at once and return None.
        """
        if self._group is None or self._in_flight >= self._max_in_flight or not upstream.servers:
            if not upstream.servers:
                self._log_failure(upstream, "no upstream DNS server is configured")
            elif self._group is not None:
                self._log_failure(upstream, f"{self._max_in_flight} queries are already in flight")
            done(None)
            return None
        self._in_flight += 1
        task = self._group.create_task(self._resolve(request, upstream, done))
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, _task: asyncio.Task[None]) -> None:
        self._in_flight -= 1

    async def _resolve(self, request: ForwardRequest, upstream: Upstream, done: Callable[[bytes | None], None]) -> None:
        response = await self._query_all(request, upstream)
        done(None if response is None else request.packet[:2] + response[2:])

    async def _query_all(self, request: ForwardRequest, upstream: Upstream) -> bytes | None:
        """Try each server in order, for two rounds. Return the first usable response, else the last error response."""
        last: bytes | None = None
        reasons: dict[str, str] = {}
        try:
            async with asyncio.timeout(self._timeouts.total_s):
                for server in self._order.order(upstream.servers, self._clock.monotonic()) * _ROUNDS:
                    sent_s = self._clock.monotonic()
                    try:
                        verdict, response = await self._query_one(request, upstream, server)
                    except (OSError, SwarmError) as error:  # this includes TimeoutError
                        reasons[server] = str(error) or "no response"
                        self._order.record_timeout(server, self._clock.monotonic(), asked_s=sent_s)
                        continue
                    self._order.record_response(server, self._clock.monotonic())
                    if verdict is not UpstreamResponseKind.FAILURE:
                        return response
                    last = response
                    reasons[server] = "the server returned an error"
        except TimeoutError:
            pass  # logged below, with each server's reason
        self._log_failure(
            upstream, "; ".join(f"{server}: {reason}" for server, reason in reasons.items()) or "no response"
        )
        return last

    async def _query_one(
        self, request: ForwardRequest, upstream: Upstream, server: str
    ) -> tuple[UpstreamResponseKind, bytes]:
        """Query one server. Use TCP if the client did, or if the UDP response is truncated."""
        packet = self._rng.randbytes(2) + request.packet[2:]
        if request.tcp:
            return await self._query_tcp(packet, request, upstream, server)
        verdict, response = await self._query_udp(packet, request, upstream, server)
        if verdict is UpstreamResponseKind.TRUNCATED:
            try:
                tcp_result = await self._query_tcp(packet, request, upstream, server)
            except (OSError, SwarmError):
                return verdict, response  # the client can retry over TCP itself
            if tcp_result[0] is UpstreamResponseKind.GOOD and len(tcp_result[1]) <= request.limit_bytes:
                return tcp_result
        return verdict, response

    async def _query_udp(
        self, packet: bytes, request: ForwardRequest, upstream: Upstream, server: str
    ) -> tuple[UpstreamResponseKind, bytes]:
        loop = asyncio.get_running_loop()
        with upstream.open(lambda: _open_socket(server, self._port, socket.SOCK_DGRAM)) as sock:
            async with asyncio.timeout(self._timeouts.try_s):
                await loop.sock_sendall(sock, packet)
                while True:
                    response = await loop.sock_recv(sock, _MAX_MESSAGE_BYTES)
                    verdict = classify_response(response, packet, request.query)
                    if verdict is not UpstreamResponseKind.FOREIGN:
                        return verdict, response

    async def _query_tcp(
        self, packet: bytes, request: ForwardRequest, upstream: Upstream, server: str
    ) -> tuple[UpstreamResponseKind, bytes]:
        loop = asyncio.get_running_loop()
        with upstream.open(lambda: _open_socket(server, self._port, socket.SOCK_STREAM)) as sock:
            async with asyncio.timeout(self._timeouts.try_s):
                await loop.sock_connect(sock, _socket_address(server, self._port))
                await loop.sock_sendall(sock, len(packet).to_bytes(2, "big") + packet)
                size = int.from_bytes(await _recv_exactly(sock, 2), "big")
                response = await _recv_exactly(sock, size)
        verdict = classify_response(response, packet, request.query)
        if verdict is UpstreamResponseKind.FOREIGN:
            raise ConnectionError("the response does not match the query")
        return verdict, response

    def _log_failure(self, upstream: Upstream, reason: str) -> None:
        """Log why forwarding failed, at most once a minute per client."""
        now_s = self._clock.monotonic()
        self._logged_at_s = {
            client: logged_s for client, logged_s in self._logged_at_s.items() if logged_s > now_s - LOG_INTERVAL_S
        }
        if upstream.asker not in self._logged_at_s:
            self._logged_at_s[upstream.asker] = now_s
            log.warning("dns_forward_failed", task=upstream.asker, reason=reason)


def _socket_address(server: str, port: int) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return a server's socket address.

    Raises:
        OSError: its IPv6 zone ID is not an interface of this machine.
    """
    address = ipaddress.ip_address(server)
    if isinstance(address, ipaddress.IPv4Address):
        return str(address), port
    zone = socket.if_nametoindex(address.scope_id) if address.scope_id else 0
    return server.partition("%")[0], port, 0, zone


def _open_socket(server: str, port: int, kind: socket.SocketKind) -> socket.socket:
    """Return a new socket. A UDP socket is connected, so it receives only from `server`."""
    address = _socket_address(server, port)
    family = socket.AF_INET if len(address) == 2 else socket.AF_INET6
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK)
    if kind is socket.SOCK_DGRAM:
        try:
            sock.connect(address)
        except BaseException:
            sock.close()
            raise
    return sock


async def _recv_exactly(sock: socket.socket, size: int) -> bytes:
    loop = asyncio.get_running_loop()
    parts = bytearray()
    while len(parts) < size:
        part = await loop.sock_recv(sock, size - len(parts))
        if not part:
            raise ConnectionError("the server closed the connection")
        parts += part
    return bytes(parts)
