"""The base of all proxied connections: backend selection, waiting for a backend, counters and teardown."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from swarmpy.model.networking.endpoints import Backend, ServicePort
from swarmpy.util.addresses import PUBLIC_CLIENT_TOS
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.proxy.api import BalancerLimits, ConnectionRoute
from swarmpy.worker.dataplane.proxy.deadlines import ExpiryQueue
from swarmpy.worker.dataplane.proxy.pool import (
    BackendPool,
    DatagramClient,
    PooledBackend,
    ServiceProxyState,
    client_tos,
)
from swarmpy.worker.dataplane.proxy.proxy_socket import ProxySocket
from swarmpy.worker.dataplane.proxy.reactor import BROKEN, WRITABLE, EpollReactor, Socket

OUT_OF_DESCRIPTORS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_HUP: Final = 0x10
_WAKE_REQUEST_INTERVAL_S: Final = 0.5

HandOver = Callable[[Socket, ConnectionRoute, tuple[Backend, ...], bool], bool]
"""Offers a client to other processes, and returns whether one took it.

The arguments are the socket, its `ConnectionRoute`, the service's backends, and whether this process has capacity.
"""


@dataclass(slots=True)
class BalancerState:
    """State shared by all connections of one load balancer.

    Attributes:
        connecting: connections whose backend has not accepted yet.
        held: connections waiting for a backend.
        lingering: HTTP clients that are expected to close.
        connections: all connections.
        draining: shutdown has started, so HTTP responses carry `Connection: close`.
        closing: listeners are closed, and idle connections are being closed.
        patient: shutdown is waiting for in-flight requests only, not for idle clients.
        leaving: the connections that the current shutdown phase waits for.
        left: set when `leaving` becomes empty.
        flows: the UDP flows of all ports.
        parting: UDP flows whose backend was removed from load balancing, but may still respond briefly.
        flowless: set while there are no UDP flows.
        hand_over: offers accepted connections to other processes.
        on_client_waiting, admits: see `LoadBalancer`.
    """

    loop: asyncio.AbstractEventLoop
    clock: Clock
    limits: BalancerLimits
    reactor: EpollReactor
    connecting: ExpiryQueue[ProxyConnection]
    held: ExpiryQueue[ProxyConnection]
    lingering: ExpiryQueue[ProxyConnection]
    connections: set[ProxyConnection]
    draining: bool = False
    closing: bool = False
    patient: bool = False
    leaving: set[ProxyConnection] = field(default_factory=set)
    left: asyncio.Event = field(default_factory=asyncio.Event)
    flows: set[DatagramClient] = field(default_factory=set)
    parting: ExpiryQueue[DatagramClient] = field(default_factory=lambda: ExpiryQueue(BalancerLimits().answer_s))
    flowless: asyncio.Event = field(default_factory=asyncio.Event)
    hand_over: HandOver | None = None
    on_client_waiting: Callable[[str], None] | None = None
    admits: Callable[[ServicePort, str], bool] | None = None

    def refuses(self, port: ServicePort, client: str) -> bool:
        """Return whether a client is outside a port's `allow` list."""
        return bool(port.allow) and not (self.admits is not None and self.admits(port, client))

    def request_wake(self, service: ServiceProxyState, now_s: float) -> None:
        """Request that a service that scales to zero start a task, because a client found no backend."""
        if service.scales_to_zero and self.on_client_waiting is not None and now_s >= service.next_wake_request_s:
            service.next_wake_request_s = now_s + _WAKE_REQUEST_INTERVAL_S
            self.on_client_waiting(service.service_id)

    def stop_waiting_for(self, connection: ProxyConnection) -> None:
        """Remove `connection` from the connections that the current shutdown phase is waiting for."""
        self.leaving.discard(connection)
        if not self.leaving:
            self.left.set()


def _peer_tos(sock: Socket, masks_ipv4: bool) -> int:
    try:
        return client_tos(sock.getpeername()[0], masks_ipv4)
    except OSError:  # the client has reset the connection, but what it sent can still be read
        return PUBLIC_CLIENT_TOS


class PendingConnect:
    """A non-blocking connect to a backend that is still in progress."""

    __slots__ = ("connection", "sock")

    def __init__(self, sock: Socket, connection: ProxyConnection) -> None:
        self.sock = sock
        self.connection = connection

    def on_events(self, events: int) -> None:
        if events & (BROKEN | _HUP):
            self.connection.on_connect_failed()
        elif events & WRITABLE:
            self.connection.on_connected(events)

    def crash(self) -> None:
        self.connection.crash()


class ProxyConnection:
    """A proxied client connection. Subclasses implement the data transfer once a backend is connected.

    Attributes:
        client: the client-side socket.
        member: the backend that is connected or being connected to.
        preamble: sent to each backend before the client's first byte.
        upstream: the backend-side socket, once connected.
        tried: the backends that have failed in the current round of connect attempts.
    """

    __slots__ = (
        "_dial",
        "_mark_in_bytes",
        "_tos",
        "client",
        "closed",
        "held_since_s",
        "member",
        "pool",
        "preamble",
        "shared",
        "tried",
        "upstream",
        "was_held",
    )

    def __init__(self, shared: BalancerState, pool: BackendPool, sock: Socket, preamble: bytes = b"") -> None:
        self.shared = shared
        self.pool = pool
        self.preamble = preamble
        self.client = self._make_socket(sock)
        self.member: PooledBackend | None = None
        self.upstream: ProxySocket | None = None
        self.tried: tuple[PooledBackend, ...] = ()
        self.closed = False
        self.was_held = False
        self.held_since_s = 0.0
        self._dial: PendingConnect | None = None
        self._mark_in_bytes = 0
        # Backend connections for public clients get a TOS mark, which changes the source address that the task sees.
        # Omit the mark with the PROXY protocol: its header has the client's address, and the task must see the node as
        # the sender.
        masks_ipv4 = pool.service.masks_clients
        self._tos = (
            _peer_tos(sock, masks_ipv4) if (masks_ipv4 or sock.family == socket.AF_INET6) and not preamble else 0
        )
        pool.active += 1
        pool.connections += 1
        pool.service.clients.add(self, shared.clock.monotonic())
        shared.connections.add(self)
        shared.reactor.add(sock, self.client)

    def _make_socket(self, sock: Socket) -> ProxySocket:
        return ProxySocket(self.shared.reactor, sock, self)

    def start(self) -> None:
        """Start handling the connection. Called once, after construction."""
        raise NotImplementedError

    # -- finding a backend

    def dial(self) -> None:
        """Connect to the next backend, or wait if none is left to try."""
        shared, pool = self.shared, self.pool
        while True:
            now_s = shared.clock.monotonic()
            member = pool.rotation.pick(now_s, self.tried)
            if member is None:
                self._hold(now_s)
                return
            sock, code = member.open_socket(has_bytes=self._has_bytes(), tos=self._tos)
            if sock is not None:
                break
            if code in OUT_OF_DESCRIPTORS:
                pool.refused += 1
                self.on_no_backend()
                return
            self._mark_failed(member, now_s)
        pool.attach(member, self)
        self.member = member
        self._dial = PendingConnect(sock, self)
        shared.connecting.add(self, now_s)
        shared.reactor.add(sock, self._dial)

    def on_connected(self, events: int) -> None:
        """Start proxying now that the backend has accepted."""
        dial = self._dial
        assert dial is not None, "no connect is in progress"
        self._dial = None
        self.shared.connecting.discard(self)
        self.tried = ()
        if self.was_held:
            # The wait for a backend ends only on success, so that a refused connect does not restart its timeout.
            self.was_held = False
            self.shared.held.discard(self)
        upstream = self._make_socket(dial.sock)
        self.upstream = upstream
        upstream.peer = self.client
        self.client.peer = upstream
        self.shared.reactor.replace(dial.sock, upstream)
        self._start_transfer(upstream)
        if events != WRITABLE and not self.closed and self.upstream is upstream:
            upstream.on_events(events)

    def on_connect_failed(self) -> None:
        """Try the next backend after a refused or timed-out connect. This is safe because nothing was sent yet."""
        member = self.member
        assert member is not None, "no connect is in progress"
        self._drop_dial()
        self._mark_failed(member, self.shared.clock.monotonic())
        self.dial()

    def _mark_failed(self, member: PooledBackend, now_s: float) -> None:
        member.failed += 1
        self.tried += (member,)
        self.pool.rotation.cool_down(member, now_s + self.shared.limits.rest_s)

    def _drop_dial(self) -> None:
        dial, self._dial = self._dial, None
        assert dial is not None, "no connect is in progress"
        self.shared.connecting.discard(self)
        self.shared.reactor.close(dial.sock)
        self._release()

    def _hold(self, now_s: float) -> None:
        """Queue the connection until a new backend appears or a failed one can be retried."""
        held = self.shared.held
        self.shared.request_wake(self.pool.service, now_s)
        if self not in held:
            if len(held) >= self.shared.limits.max_held:
                self.pool.refused += 1
                self.on_no_backend()
                return
            held.add(self, now_s)
            self.pool.held += 1
            self.was_held = True
            self.held_since_s = now_s
        self.pool.waiting[self] = None

    def retry(self) -> None:
        """Retry the backends that failed, unless the client hung up without sending anything.

        A client that half-closes after its request still expects a response. An HTTP request has already been read by
        now, so both received and unread bytes count.
        """
        if self.client.hung_up and not (self.client.received_bytes or self.client.has_input()):
            self.close()
            return
        self.tried = ()
        self.dial()

    def on_hold_expired(self) -> None:
        """Give up because no backend became available in time."""
        self.pool.waiting.pop(self, None)
        self.shared.held.discard(self)
        self.pool.refused += 1
        if self._dial is not None:
            self._drop_dial()
        self.on_no_backend()

    # -- for subclasses

    def _start_transfer(self, upstream: ProxySocket) -> None:
        """Start transferring data between `client` and `upstream`."""
        raise NotImplementedError

    def _has_bytes(self) -> bool:
        """Return whether `_start_transfer` will send data immediately."""
        raise NotImplementedError

    def on_no_backend(self) -> None:
        """Fail the connection because no backend is available."""
        self.abort()

    def on_withdrawn(self) -> None:
        """Handle the backend's removal from load balancing.

        If the connect is still in progress, try another backend. An established connection is left to finish.
        """
        if self._dial is not None:
            self._drop_dial()
            self.dial()

    def on_unreachable(self) -> None:
        """Handle the removed backend's node becoming unreachable. Plain TCP stays open, as the node may recover."""

    def can_announce_close(self) -> bool:
        """Return whether a response can tell the client to disconnect (HTTP `Connection: close`)."""
        return False

    def is_busy(self) -> bool:
        """Return whether work may be in flight. Always true for plain TCP, where this cannot be known."""
        return True

    def on_closing(self) -> None:
        """Handle the last shutdown phase. A plain TCP connection continues until it ends or is aborted."""

    # -- counters and teardown

    def total_bytes(self) -> int:
        """Return a value that changes whenever data is transferred. Use it only to detect activity."""
        upstream = self.upstream
        return 2 * self.client.received_bytes + (upstream.received_bytes if upstream is not None else 0)

    def awaits_response(self) -> bool:
        """Return whether the client is waiting for a response. Always false for plain TCP, where this is unknown."""
        return False

    def traffic(self) -> tuple[int, int]:
        upstream = self.upstream
        return (
            self.client.received_bytes - self._mark_in_bytes,
            upstream.received_bytes if upstream is not None else 0,
        )

    def _release(self) -> None:
        member, self.member = self.member, None
        if member is not None:
            bytes_in, bytes_out = self.traffic()
            self._mark_in_bytes = self.client.received_bytes
            self.pool.release(member, self, bytes_in=bytes_in, bytes_out=bytes_out)
            self.pool.bytes_in += bytes_in
            self.pool.bytes_out += bytes_out

    def drop_upstream(self, *, reset: bool = False) -> None:
        """Close the backend connection, but keep the client connected."""
        if self._dial is not None:
            self._drop_dial()
        upstream = self.upstream
        if upstream is not None:
            self._release()
            self.upstream = None
            upstream.close(reset=reset)
            if hasattr(self.client, "peer"):
                del self.client.peer
            self.client.blocked = True

    def close(self, *, reset: bool = False) -> None:
        """Close both sides of the connection. Idempotent."""
        if self.closed:
            return
        self.closed = True
        shared, pool = self.shared, self.pool
        self.drop_upstream(reset=reset)
        if self.was_held:
            shared.held.discard(self)
            pool.waiting.pop(self, None)
        self.client.close(reset=reset)
        shared.connections.remove(self)
        pool.active -= 1
        pool.service.clients.remove(self)
        if shared.draining:
            shared.stop_waiting_for(self)

    def on_reclaimed(self) -> None:
        self.pool.reclaimed += 1
        self.close()

    def abort(self) -> None:
        """Close the connection with a TCP reset to both sides."""
        self.close(reset=True)

    def crash(self) -> None:
        self.pool.failed += 1
        self.abort()

    # -- `ProxySocket` callbacks

    def on_broken(self, end: ProxySocket) -> None:
        if not self.closed:
            self.pool.failed += 1
            self.abort()

    def on_end_of_stream(self, end: ProxySocket) -> None:
        raise NotImplementedError

    def on_flushed(self, end: ProxySocket) -> None:
        raise NotImplementedError
