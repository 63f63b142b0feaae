"""The node's DNS server: one zone on one UDP and TCP port, for the programs on this machine.

All other clients are refused, even those with a node's address, because containers' packets leave with that address
too. Other nodes have the same zone, and containers have their own server (`task_manager`).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.dns.responder import MAX_TCP_BYTES, MAX_UDP_BYTES, Responder
from swarmpy.worker.dataplane.dns.tcp import TcpServer
from swarmpy.worker.dataplane.dns.udp import UdpServer
from swarmpy.worker.dataplane.dns.view import HostDnsView, RefusingDnsView
from swarmpy.worker.dataplane.dns.wire import Query
from swarmpy.worker.dataplane.dns.zone import Zone
from swarmpy.worker.dataplane.sockets import Port, SocketProvider

MIN_RETRY_DELAY_S: Final = 0.5
MAX_RETRY_DELAY_S: Final = 15.0
UDP_CACHE_BYTES: Final = 8 << 20
TCP_CACHE_BYTES: Final = 1 << 20
log = structlog.get_logger()


class VipPortOpener(Protocol):
    """Opens the ports of service VIPs on demand (see `swarmpy.worker.dataplane.vip_ports`)."""

    def request(self, service_id: str) -> None: ...

    def when_open(self, call: Callable[[], None]) -> None: ...


class DnsServer:
    """Serves `zone` on `address`, on the first of `ports` that can be bound for both UDP and TCP.

    Args:
        on_bound: called once `port` is set (it is 0 until then).
        on_problem: called once with the reason if no port can be bound. Binding is retried.
        on_cleared: called when a retry succeeds.
        vips: opens VIP ports on demand for local clients; None if they are always open.
    """

    def __init__(
        self,
        zone: Zone,
        *,
        clock: Clock,
        sockets: SocketProvider,
        address: str,
        ports: Sequence[int],
        on_bound: Callable[[], None],
        on_problem: Callable[[Port, str], None],
        on_cleared: Callable[[Port], None],
        vips: VipPortOpener | None = None,
    ) -> None:
        self._clock = clock
        self._sockets = sockets
        self._address = address
        self._ports = ports
        self._on_bound = on_bound
        self._on_problem = on_problem
        self._on_cleared = on_cleared
        on_unopened = vips.request if vips is not None else None
        self._vips = vips
        local, remote = HostDnsView(zone, local=True), RefusingDnsView(zone)
        self._udp_local = Responder(
            local, max_bytes=MAX_UDP_BYTES, cache_bytes=UDP_CACHE_BYTES, on_unopened=on_unopened
        )
        self._tcp_local = Responder(
            local, max_bytes=MAX_TCP_BYTES, cache_bytes=TCP_CACHE_BYTES, on_unopened=on_unopened
        )
        self._udp_remote = Responder(remote, max_bytes=MAX_UDP_BYTES, cache_bytes=0)
        self._tcp_remote = Responder(remote, max_bytes=MAX_TCP_BYTES, cache_bytes=0)
        self._responders = (self._udp_local, self._udp_remote, self._tcp_local, self._tcp_remote)
        self._udp: UdpServer | None = None
        self._tcp = TcpServer(
            clock=clock,
            near=self._tcp_local,
            far=self._tcp_remote,
            on_deferred=partial(self._defer_response, self._tcp_local),
        )
        self.port = 0

    def _defer_response(
        self, responder: Responder, packet: bytes, _query: Query, send: Callable[[bytes], None]
    ) -> None:
        """Delay a DNS response until the ports on the service's VIP are open, because the client will connect next."""

        def respond() -> None:
            response = responder.reply(packet)
            if isinstance(response, bytes):
                send(response)

        assert self._vips is not None, "only queries for unopened VIPs are deferred"
        self._vips.when_open(respond)

    def drop(self, tokens: Iterable[str]) -> None:
        """Evict the cached responses that depend on these service names."""
        tokens = tuple(tokens)
        for responder in self._responders:
            responder.drop(tokens)

    def clear(self) -> None:
        """Clear the response caches."""
        for responder in self._responders:
            responder.clear()

    def counters(self) -> dict[str, int]:
        """Return query counts by result, cache hits, dropped UDP responses, and open TCP connections."""
        total: Counter[str] = Counter()
        for responder in self._responders:
            total.update(responder.counters())
        total["udp_lost"] = self._udp.lost if self._udp else 0
        total["tcp_connections"] = self._tcp.connections
        return dict(total)

    async def run(self) -> None:
        """Bind, retrying with backoff, and serve until cancelled."""
        failures = 0
        first = Port("udp", self._address, self._ports[0])
        while (error := await self._bind()) is not None:
            if not failures:
                log.error("dns_bind_failed", error=error.message)
                self._on_problem(first, error.message)
            await self._clock.sleep(exponential_s(failures, base_s=MIN_RETRY_DELAY_S, cap_s=MAX_RETRY_DELAY_S))
            failures += 1
        if failures:
            self._on_cleared(first)
        log.info("dns_listening", address=self._address, port=self.port)
        self._on_bound()
        await self._tcp.sweep()

    async def _bind(self) -> SwarmError | None:
        """Bind the first available port. Return None on success, otherwise the last error."""
        failure: SwarmError | None = None
        for number in self._ports:
            try:
                await self._bind_both(number)
            except SwarmError as error:
                failure = error
            else:
                return None
        return failure

    async def _bind_both(self, number: int) -> None:
        async with contextlib.AsyncExitStack() as undo:
            udp_port = Port("udp", self._address, number)
            udp = undo.enter_context(await self._sockets.bind(udp_port))
            undo.push_async_callback(self._sockets.unbind, udp_port)
            number = udp.getsockname()[1]
            tcp = undo.enter_context(await self._sockets.bind(Port("tcp", self._address, number)))
            await self._tcp.start(tcp)
            self._udp = UdpServer(
                udp,
                loop=asyncio.get_running_loop(),
                near=self._udp_local,
                far=self._udp_remote,
                on_deferred=partial(self._defer_response, self._udp_local),
            )
            self.port = number
            undo.pop_all()

    async def close(self) -> None:
        """Stop serving. The ports stay bound, because the socket provider keeps duplicates of the sockets."""
        if self._udp is not None:
            self._udp.close()
        await self._tcp.close()
