"""The load balancer's TCP accept loop."""

from __future__ import annotations

import ipaddress
import socket
from typing import Final

import structlog

from swarmpy.model.networking.endpoints import AppProtocol, ServiceEndpoint, ServicePort
from swarmpy.worker.dataplane.proxy.admission import admit, hand_over, refuse
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.proxy.connection import OUT_OF_DESCRIPTORS, BalancerState
from swarmpy.worker.dataplane.proxy.pool import BackendPool, set_keepalive, set_no_pacing
from swarmpy.worker.dataplane.proxy.proxy_protocol import Endpoint, encode_header
from swarmpy.worker.dataplane.proxy.reactor import Socket

log = structlog.get_logger()

_BATCH: Final = 64
_PAUSE_S: Final = 0.1


class Listener:
    """A listening socket of a service port. Accepted sockets inherit the options set here."""

    def __init__(
        self, shared: BalancerState, key: ListenKey, sock: socket.socket, pool: BackendPool, port: ServicePort
    ) -> None:
        self._shared = shared
        self._sock = sock
        self._closed = False
        self.key = key
        self.pool = pool
        self.port = port
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        set_keepalive(sock)
        address = ipaddress.ip_address(key.address)
        self._is_wildcard = address.is_unspecified
        if address.is_loopback:
            set_no_pacing(sock)
        shared.reactor.add_listener(sock, self)

    @property
    def is_http(self) -> bool:
        return self.port.app_protocol is AppProtocol.HTTP

    def on_events(self, events: int) -> None:
        """Accept up to `_BATCH` queued connections."""
        for _ in range(_BATCH):
            try:
                sock, peer = self._sock.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in OUT_OF_DESCRIPTORS:
                    self._pause()
                    return
                continue  # the client gave up while queued
            self._on_accepted(sock, peer)

    def update(self, service: ServiceEndpoint) -> None:
        """Update this port's settings from `service`. Existing connections are unaffected."""
        for port in service.ports:
            same = (port.target, port.published, port.transport, port.address) == (
                self.port.target,
                self.port.published,
                self.port.transport,
                self.port.address,
            )
            if same:
                self.port = port

    def crash(self) -> None:
        """Do nothing: a failure in one connection must not stop the listener."""

    def _on_accepted(self, sock: Socket, peer: Endpoint) -> None:
        shared, pool, version = self._shared, self.pool, self.port.proxy_protocol
        if shared.refuses(self.port, peer[0]):
            refuse(pool, sock)
            return
        first = encode_header(version, peer, self._local_address(sock)) if version else b""
        if shared.hand_over is None or not hand_over(shared, pool, sock, self.is_http, first):
            admit(shared, pool, sock, self.is_http, first)

    def _local_address(self, sock: Socket) -> Endpoint:
        """Return the address that the client connected to. With DNAT it may differ from the socket's own."""
        return sock.getsockname() if self._is_wildcard else (self.key.address, self.key.port)

    def _pause(self) -> None:
        """Pause accepting briefly after running out of file descriptors. Clients wait in the backlog."""
        log.warning(
            "accept_paused_at_open_file_limit",
            hint="raise the open file limit (LimitNOFILE)",
            address=self.key.address,
            port=self.key.port,
        )
        self._shared.reactor.remove(self._sock)
        self._shared.loop.call_later(_PAUSE_S, self._resume)

    def _resume(self) -> None:
        if not self._closed:
            self._shared.reactor.add_listener(self._sock, self)

    def close(self) -> None:
        """Stop accepting. Established connections continue."""
        self._closed = True
        self._shared.reactor.remove(self._sock)
        self._shared.reactor.close(self._sock)
