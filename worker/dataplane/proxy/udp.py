"""UDP load balancing. Each client sticks to one backend, and gets its responses from the service port.

UDP has no end-of-conversation signal, so a flow is a client address and port plus a dedicated backend socket. A flow
ends when it idles out, is evicted, or loses its backend. The client's next datagram then starts a new one.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

import structlog

from swarmpy.model.networking.endpoints import WAKE_TIMEOUT_S, ServiceEndpoint, ServicePort
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.proxy.connection import OUT_OF_DESCRIPTORS, BalancerState
from swarmpy.worker.dataplane.proxy.pool import BackendPool, PooledBackend, client_tos

log = structlog.get_logger()

_BATCH: Final = 64
_RETRY_INTERVAL_S: Final = 0.25
_MAX_HELD: Final = 1024


class _PacketInfo(NamedTuple):
    """The layout of IP_PKTINFO or IPV6_PKTINFO data, used to respond from the address that a datagram was sent to.

    `asked` is the position of that address in received ancillary data. `before` is the padding that precedes the
    address in sent ancillary data.
    """

    level: int
    option: int
    kind: int
    asked: slice
    before: bytes


_IPV4: Final = _PacketInfo(socket.IPPROTO_IP, 8, 8, slice(8, 12), bytes(4))  # in_pktinfo: ifindex, spec_dst, addr
_IPV6: Final = _PacketInfo(socket.IPPROTO_IPV6, 49, 50, slice(16), b"")  # in6_pktinfo: address, interface
_PADDING: Final = bytes(4)
_ANCILLARY_BYTES: Final = socket.CMSG_SPACE(20)

FlowKey = tuple[Any, ...]
"""A flow's key: the client's address and port, plus the destination address on a wildcard socket."""


class UdpFlow:
    """The UDP traffic between one client and one backend.

    Attributes:
        pending_request: the last datagram, kept until a response arrives so that it can be retried on another backend.
        refused_by: the backends that have refused that datagram.
        held_until_s: when to drop the datagram if all backends refuse it.
        parting: the backend is withdrawn but may still respond briefly.
    """

    __slots__ = (
        "bytes_in",
        "bytes_out",
        "client",
        "closed",
        "held_until_s",
        "member",
        "parting",
        "pending_request",
        "refused_by",
        "relay",
        "sock",
    )

    def __init__(self, relay: UdpRelay, client: FlowKey, member: PooledBackend, sock: socket.socket) -> None:
        self.relay = relay
        self.client = client
        self.member = member
        self.sock = sock
        self.pending_request: bytes | None = None
        self.refused_by: tuple[PooledBackend, ...] = ()
        self.held_until_s = 0.0
        self.parting = False
        self.closed = False
        self.bytes_in = 0
        self.bytes_out = 0

    def forward(self, data: memoryview | bytes) -> bool:
        """Send a datagram. Return False if the backend refused the previous datagram (ICMP port unreachable)."""
        try:
            self.sock.send(data)
        except ConnectionRefusedError:
            return False
        except OSError:
            self.relay.pool.failed += 1  # send buffer full or datagram too large: drop it, as UDP allows
            return True
        self.pending_request = bytes(data)
        self.refused_by = ()
        self.held_until_s = 0.0
        self.bytes_in += len(data)
        return True

    def on_events(self, _events: int) -> None:
        """Relay up to `_BATCH` responses from the backend to the client."""
        relay = self.relay
        view = relay.shared.reactor.view
        for _ in range(_BATCH):
            try:
                size = self.sock.recv_into(view)
            except BlockingIOError:
                return
            except OSError:
                relay.start_flow(self.client, self.pending_request, self)
                return
            self.pending_request = None
            self.bytes_out += size
            relay.send_response(view[:size], self.client)

    def on_withdrawn(self) -> None:
        """Route the client's next datagram elsewhere, but give the withdrawn backend a moment to respond."""
        self.relay.forget(self)
        if self.pending_request is None:
            self.close()
        elif not self.parting:
            self.parting = True
            shared = self.relay.shared
            shared.parting.add(self, shared.clock.monotonic())

    def fail(self) -> None:
        """Close the flow because the backend refused a datagram, and skip that backend for a while."""
        shared, pool = self.relay.shared, self.relay.pool
        self.member.failed += 1
        pool.rotation.cool_down(self.member, shared.clock.monotonic() + shared.limits.rest_s)
        self.close()

    def close(self) -> None:
        """Close the flow. Idempotent."""
        if self.closed:
            return
        self.closed = True
        relay = self.relay
        relay.forget(self)
        relay.shared.parting.discard(self)
        relay.shared.reactor.close(self.sock)
        relay.on_flow_closed(self)

    crash = close

    def total_bytes(self) -> int:
        return self.bytes_in + self.bytes_out

    def awaits_response(self) -> bool:
        return False

    def traffic(self) -> tuple[int, int]:
        return self.bytes_in, self.bytes_out


class UdpRelay:
    """A bound UDP socket of a service port, and its flows."""

    def __init__(
        self, shared: BalancerState, key: ListenKey, sock: socket.socket, pool: BackendPool, port: ServicePort
    ) -> None:
        self.shared = shared
        self.key = key
        self.pool = pool
        self.port = port
        self._sock = sock
        self._flows: dict[FlowKey, UdpFlow] = {}
        self._count = 0  # open flows, including those that only await a withdrawn backend's response
        self._held: dict[FlowKey, tuple[bytes, float]] = {}
        self._closed = False
        sock.setblocking(False)
        shared.reactor.add_listener(sock, self)

    def on_events(self, _events: int) -> None:
        """Forward up to `_BATCH` datagrams from clients."""
        view = self.shared.reactor.view
        for _ in range(_BATCH):
            try:
                size, client = self._receive()
            except OSError:
                return  # drained, or an error about an earlier response, which we cannot fix
            flow = self._flows.get(client)
            if flow is not None:
                if flow.forward(view[:size]):
                    continue
                flow = self.start_flow(client, flow.pending_request, flow)
            if flow is None or not flow.forward(view[:size]):
                self.start_flow(client, bytes(view[:size]), flow)

    def start_flow(
        self, client: FlowKey, data: bytes | None, refused: UdpFlow | None = None, held_until_s: float = 0.0
    ) -> UdpFlow | None:
        """Open a flow to a backend that has not refused `data`, send it, and return the flow; None if that fails.

        A backend refuses a datagram with ICMP port unreachable. The datagram was then not delivered, so a retry cannot
        duplicate it. If all backends refuse, they may still be starting, so the datagram is held and retried
        periodically.
        """
        tried: list[PooledBackend] = []
        while True:
            if refused is not None:
                tried += [*refused.refused_by, refused.member]
                held_until_s = held_until_s or refused.held_until_s
                refused.fail()
            if data is None or self._closed or self.shared.refuses(self.port, client[0]):
                return None
            flow = None if tried and held_until_s else self._open(client, tried)
            if flow is None:
                if tried or (self.pool.service.scales_to_zero and not self.pool.members):
                    self._hold(client, data, held_until_s)
                return None
            if flow.forward(data):
                flow.refused_by, flow.held_until_s = tuple(tried), held_until_s
                return flow
            refused = flow

    def _hold(self, client: FlowKey, data: bytes, until_s: float) -> None:
        shared = self.shared
        now_s = shared.clock.monotonic()
        shared.request_wake(self.pool.service, now_s)
        until_s = until_s or now_s + (WAKE_TIMEOUT_S if self.pool.service.scales_to_zero else shared.limits.hold_s)
        if until_s > now_s and len(self._held) < _MAX_HELD:
            if not self._held:
                shared.loop.call_later(_RETRY_INTERVAL_S, self._send_held)
            self._held[client] = data, until_s

    def _send_held(self) -> None:
        held, self._held = self._held, {}
        for client, (data, until_s) in held.items():
            if client not in self._flows:  # otherwise the client has sent a newer datagram
                self.start_flow(client, data, held_until_s=until_s)

    def update(self, service: ServiceEndpoint) -> None:
        """Do nothing: a UDP port has no settings that can change in place."""

    def send_response(self, data: memoryview, client: FlowKey) -> None:
        """Send a backend's response to a client."""
        try:
            self._send(data, client)
        except OSError:
            self.pool.failed += 1  # client gone or send buffer full: drop it, as UDP allows

    def forget(self, flow: UdpFlow) -> None:
        """Unmap a flow, so that its client's next datagram starts a new one."""
        if self._flows.get(flow.client) is flow:
            del self._flows[flow.client]

    def on_flow_closed(self, flow: UdpFlow) -> None:
        """Account for a closed flow, and close the socket if it was the last flow of a closed relay."""
        pool, shared = self.pool, self.shared
        pool.active -= 1
        pool.bytes_in += flow.bytes_in
        pool.bytes_out += flow.bytes_out
        pool.release(flow.member, flow, bytes_in=flow.bytes_in, bytes_out=flow.bytes_out)
        pool.service.flows.remove(flow)
        shared.flows.remove(flow)
        if not shared.flows:
            shared.flowless.set()
        self._count -= 1
        if self._closed and not self._count:
            self._sock.close()

    def crash(self) -> None:
        """Do nothing: a failure on one datagram must not stop the relay."""

    def close(self) -> None:
        """Stop receiving. The socket stays open briefly to deliver outstanding responses."""
        self._closed = True
        self.shared.reactor.remove(self._sock)
        for flow in list(self._flows.values()):
            flow.on_withdrawn()
        if not self._count:
            self._sock.close()

    def _receive(self) -> tuple[int, FlowKey]:
        return self._sock.recvfrom_into(self.shared.reactor.buffer)

    def _send(self, data: memoryview, client: FlowKey) -> None:
        self._sock.sendto(data, client)

    def _open(self, client: FlowKey, tried: Sequence[PooledBackend]) -> UdpFlow | None:
        """Open a flow to the next backend. Return None if there is no backend or no capacity."""
        shared, pool = self.shared, self.pool
        now_s = shared.clock.monotonic()
        member = pool.rotation.pick(now_s, tried)
        if member is None or not self._has_capacity(now_s):
            pool.refused += 1
            return None
        try:
            sock = member.open_datagram_socket(client_tos(client[0], pool.service.masks_clients))
        except OSError as error:
            pool.refused += 1
            if error.errno in OUT_OF_DESCRIPTORS:
                log.warning("udp_flow_refused_at_open_file_limit", service=pool.service.service_id)
            return None
        flow = self._flows[client] = UdpFlow(self, client, member, sock)
        pool.attach(member, flow)
        pool.active += 1
        pool.connections += 1
        pool.service.flows.add(flow, now_s)
        shared.flows.add(flow)
        shared.flowless.clear()
        shared.reactor.add_listener(sock, flow)
        self._count += 1
        return flow

    def _has_capacity(self, now_s: float) -> bool:
        """Return whether the service may open another flow, evicting an idle one if necessary."""
        shared, flows = self.shared, self.pool.service.flows
        if len(flows) < shared.limits.max_flows - len(shared.flows):
            return True
        idle_flow = flows.find_idle(now_s, shared.limits.reclaim_flow_s)
        if idle_flow is None:
            return False
        self.pool.reclaimed += 1
        idle_flow.close()
        return True


class WildcardUdpRelay(UdpRelay):
    """A relay on a wildcard address. It sends each response from the address that the client used."""

    def __init__(
        self, shared: BalancerState, key: ListenKey, sock: socket.socket, pool: BackendPool, port: ServicePort
    ) -> None:
        super().__init__(shared, key, sock, pool, port)
        self._info = _IPV6 if sock.family == socket.AF_INET6 else _IPV4
        sock.setsockopt(self._info.level, self._info.option, 1)

    def _receive(self) -> tuple[int, FlowKey]:
        size, ancillary, _, client = self._sock.recvmsg_into([self.shared.reactor.buffer], _ANCILLARY_BYTES)
        destination = ancillary[0][2][self._info.asked] if ancillary else b""
        return size, (*client, destination)

    def _send(self, data: memoryview, client: FlowKey) -> None:
        *to, destination = client
        info = self._info
        self._sock.sendmsg([data], [(info.level, info.kind, info.before + destination + _PADDING)], 0, tuple(to))


def make_relay(
    shared: BalancerState, key: ListenKey, sock: socket.socket, pool: BackendPool, port: ServicePort
) -> UdpRelay:
    """Return a relay for a bound UDP socket. The relay takes ownership of the socket."""
    kind = WildcardUdpRelay if ip_address(key.address).is_unspecified else UdpRelay
    return kind(shared, key, sock, pool, port)
