"""The listener on a manager's port for users. It terminates TLS and relays connections to the gRPC or HTTP server."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.gateway.connections import Connection, ConnectionTable, HandshakeQueue
from swarmpy.gateway.protocol import GatewaySettings
from swarmpy.gateway.tls_stream import READ_BYTES, TlsStream
from swarmpy.rpc.user_port import HELLO_PROTOCOL, Hello
from swarmpy.security.tls_server import server_context
from swarmpy.security.user_certificates import key_digest
from swarmpy.util.aio.cancellation import accept_connection, race

log = structlog.get_logger()

HTTP: Final = "http/1.1"
GRPC: Final = "h2"
HANDSHAKE_TIMEOUT_S: Final = 5.0
LOGIN_TIMEOUT_S: Final = 30.0
"""A connection that has presented no valid credential is closed after this long."""
UNAUTHENTICATED_INPUT_BYTES: Final = 256 * 1024
"""How much a client may send before it has authenticated. The limit keeps it from filling the servers' buffers."""
LINGER_S: Final = 1.0
ACCEPT_RETRY_DELAY_S: Final = 0.1
KEEPALIVE_IDLE_S: Final = 60


def tls_context(settings: GatewaySettings) -> ssl.SSLContext:
    context = server_context(settings.cert_and_key_pem.encode())
    context.load_verify_locations(cadata=settings.root_pem)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an administrator's own root may be an intermediate CA
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0
    # In order of preference: clients such as curl offer both HTTP versions, and gRPC clients only HTTP/2.
    context.set_alpn_protocols([HELLO_PROTOCOL, HTTP, GRPC])
    return context


class UserPortListener:
    """Accepts the connections of users.

    Args:
        backends: maps each protocol (`HTTP`, `GRPC`) to the UNIX socket of its server.
        context, hello: return the current TLS context and greeting.
    """

    def __init__(
        self,
        connections: ConnectionTable,
        handshakes: HandshakeQueue,
        backends: Mapping[str, Path],
        context: Callable[[], ssl.SSLContext],
        hello: Callable[[], Hello],
    ) -> None:
        self._connections = connections
        self._handshakes = handshakes
        self._backends = backends
        self._context = context
        self._hello = hello

    async def run(self, listener: socket.socket) -> None:
        """Serve until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                try:
                    sock, peer = await accept_connection(listener)
                except OSError as error:  # the peer already disconnected, or file descriptors ran out
                    log.warning("accept_failed", reason=error.strerror)
                    await asyncio.sleep(ACCEPT_RETRY_DELAY_S)
                else:
                    group.create_task(self._serve(sock, str(peer[0])))
                    await asyncio.sleep(0)  # accept_connection does not yield while connections are waiting

    async def _serve(self, sock: socket.socket, source: str) -> None:
        with sock, self._connections.open(source) as connection:
            try:
                await race(self._handshake_and_relay(sock, connection), _wait_for_end(connection))
            except OSError as error:  # any client can cause these, so they are logged only at debug level
                log.debug("connection_failed", source=source, reason=str(error))
            except Exception:  # boundary: no input from one client may stop the gateway
                log.exception("connection_failed", source=source)

    async def _handshake_and_relay(self, sock: socket.socket, connection: Connection) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
        await self._handshakes.wait(connection.source)
        stream = TlsStream(sock, self._context())
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            await stream.handshake(self._handshakes.run)
        if stream.protocol == HELLO_PROTOCOL:
            await stream.write(msgspec.json.encode(self._hello()) + b"\n")
        else:
            if (certificate := stream.client_certificate) is not None:
                connection.certificate = key_digest(certificate)
            with socket.socket(socket.AF_UNIX) as backend:
                backend.setblocking(False)
                backend.bind(f"\0{connection.name}")
                await asyncio.get_running_loop().sock_connect(backend, str(self._backends[stream.protocol or HTTP]))
                await race(_relay_output(backend, stream), _relay_input(stream, backend, connection))
        await stream.write_eof()
        # Closing with unread input would reset the connection, and the client could lose the last output.
        async with asyncio.timeout(LINGER_S):
            await stream.wait_disconnected()


async def _relay_input(stream: TlsStream, backend: socket.socket, connection: Connection) -> None:
    total_bytes = 0
    with contextlib.suppress(BrokenPipeError):  # the server has stopped reading, but its response must still be sent
        while data := await stream.read():
            await asyncio.get_running_loop().sock_sendall(backend, data)
            total_bytes += len(data)
            if total_bytes > UNAUTHENTICATED_INPUT_BYTES:
                await connection.authenticated.wait()
        backend.shutdown(socket.SHUT_WR)
    await stream.wait_disconnected()


async def _relay_output(backend: socket.socket, stream: TlsStream) -> None:
    while data := await asyncio.get_running_loop().sock_recv(backend, READ_BYTES):
        await stream.write(data)
        await asyncio.sleep(0)  # let other tasks run: reads and writes do not yield while the sockets are ready


async def _wait_for_end(connection: Connection) -> None:
    """Return when the connection is marked for closing, or when it has not authenticated in time."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LOGIN_TIMEOUT_S):
            await connection.closing.wait()
    if connection.credential:
        await connection.closing.wait()
