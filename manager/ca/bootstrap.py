"""The bootstrap port, which serves the two calls that a joining node makes before it has a certificate."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from traceback import clear_frames
from typing import Final

import structlog

from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.ca.authority import CertificateAuthority, IssuedNodeCertificate
from swarmpy.model.states import Availability
from swarmpy.rpc.bootstrap import membership_request_id, read_frame, write_frame
from swarmpy.security.identity import Identity
from swarmpy.security.tls_server import server_context
from swarmpy.util.addresses import Address
from swarmpy.util.aio.cancellation import accept_connection
from swarmpy.util.aio.workarounds import abort
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

log = structlog.get_logger()

REQUEST_DEADLINE_S: Final = 3.0
RESPONSE_DEADLINE_S: Final = 15.0
# A TLS connection costs 300 kB even before authentication, so only a few are served at a time. The rest wait in the
# kernel's accept queue at no cost to this process.
MAX_CONNECTIONS: Final = 64
BACKLOG: Final = 1024
ACCEPT_RETRY_DELAY_S: Final = 0.1
CALLS_PER_SECOND: Final = 50.0
CALLS_BURST: Final = 400


AdmitCallback = Callable[[pb.IssueCertificateRequest], Awaitable[pb.IssueCertificateResponse]]


class BootstrapServer:
    """Serves GetRoot and IssueCertificate, and nothing else, over TLS without client certificates."""

    def __init__(self, root: Callable[[], tuple[str, bytes]], admit: AdmitCallback, clock: Clock) -> None:
        """
        Args:
            root: returns the cluster's id and its root certificate.
            admit: admits a node, locally or through the leader.
        """
        self._root = root
        self._admit = admit
        self._clock = clock
        self._limit = RateLimiter(clock, per_second=CALLS_PER_SECOND, burst=CALLS_BURST)
        self._connection_limit = asyncio.Semaphore(MAX_CONNECTIONS)

    @asynccontextmanager
    async def serve(self, identity: Callable[[], Identity], address: Address) -> AsyncIterator[None]:
        """Listen for the duration of the block.

        Args:
            identity: returns the identity to present to clients; called for each connection.

        Raises:
            SwarmError: FAILED_PRECONDITION, the port cannot be bound.
        """
        contexts = _TlsContextCache(identity)
        with await listen(address, "joining nodes") as sock:
            async with asyncio.TaskGroup() as group:
                accepting = group.create_task(self._accept_loop(sock, contexts))
                try:
                    yield
                finally:
                    accepting.cancel()

    async def _accept_loop(self, sock: socket.socket, contexts: _TlsContextCache) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                await self._connection_limit.acquire()
                try:
                    connection, peer = await accept_connection(sock)
                except OSError as error:
                    # The peer already disconnected, or file descriptors ran out; some may be freed soon.
                    self._connection_limit.release()
                    log.warning("bootstrap_accept_failed", reason=error.strerror)
                    await self._clock.sleep(ACCEPT_RETRY_DELAY_S)
                else:
                    group.create_task(self._serve(connection, str(peer[0]), contexts.current()))

    async def _serve(self, connection: socket.socket, peer: str, context: ssl.SSLContext) -> None:
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        transport: asyncio.Transport | None = None
        try:
            async with asyncio.timeout(REQUEST_DEADLINE_S) as deadline:
                transport, _ = await loop.connect_accepted_socket(lambda: protocol, connection, ssl=context)
                writer = asyncio.StreamWriter(transport, protocol, reader, loop)
                await write_frame(writer, await self._handle_request(reader, peer, deadline))
                writer.close()
                await writer.wait_closed()
        except TimeoutError:
            # Any client can trigger this at will, so log it only at debug level.
            log.debug("bootstrap_connection_timed_out", peer=peer)
        except (OSError, SwarmError) as error:
            log.debug("bootstrap_connection_failed", peer=peer, reason=str(error))
            # asyncio's frames form a reference cycle with the error and hold the connection's buffers. A flood of bad
            # handshakes would otherwise pile these up faster than full garbage collections free them.
            clear_frames(error.__traceback__)
        except Exception as error:  # boundary: no input from an unauthenticated client may stop the manager
            log.error("bootstrap_connection_failed", peer=peer, exc_info=error)
        finally:
            self._connection_limit.release()
            if transport is not None:
                abort(transport)

    async def _handle_request(
        self, reader: asyncio.StreamReader, peer: str, deadline: asyncio.Timeout
    ) -> pb.BootstrapResponse:
        try:
            if not self._limit.allows(peer):
                raise SwarmError(
                    Code.RESOURCE_EXHAUSTED, "too many nodes are joining at once: try again", retryable=True
                )
            request = await read_frame(reader, pb.BootstrapRequest)
            deadline.reschedule(asyncio.get_running_loop().time() + RESPONSE_DEADLINE_S)
            kind = request.WhichOneof("request")
            if kind == "get_root":
                cluster_id, root_pem = self._root()
                return pb.BootstrapResponse(root=pb.GetRootResponse(root_pem=root_pem, cluster_id=cluster_id))
            if kind == "issue_certificate":
                return pb.BootstrapResponse(certificate=await self._admit(request.issue_certificate))
            raise invalid("a bootstrap request must be get_root or issue_certificate")
        except SwarmError as error:
            if error.code is Code.PERMISSION_DENIED:
                log.warning("join_refused", peer=peer)
            return _error_response(error)
        except Exception as error:  # boundary: every failure becomes an error response
            log.error("bootstrap_call_failed", peer=peer, exc_info=error)
            return _error_response(SwarmError(Code.INTERNAL, "internal error in the manager: see its log"))


async def admit_node(
    authority: CertificateAuthority, request: pb.IssueCertificateRequest
) -> pb.IssueCertificateResponse:
    """Admit a node to the cluster. Must run on the leader.

    Raises:
        SwarmError: as `CertificateAuthority.admit`.
    """
    try:
        availability = Availability(request.availability)
    except ValueError as error:
        raise invalid(f"invalid availability: {error}") from error
    issued = await authority.admit(
        request.token,
        request.csr_pem,
        hostname=request.hostname[:253],
        availability=availability,
        request_id=membership_request_id(request),
        takes_chain=request.takes_chain,
        mesh_problem=request.mesh_problem[:500],
    )
    log.info("node_admitted", node=issued.name.node_id, hostname=request.hostname)
    return to_response(issued)


async def listen(address: Address, clients: str) -> socket.socket:
    """Return a non-blocking socket that listens at `address`, whose host may be a DNS name.

    `clients` says who the port is for, such as "joining nodes". It is used only in the error message.
    """
    try:
        found = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        family, _, _, _, sockaddr = found[0]
        sock = socket.create_server(sockaddr, family=family, backlog=BACKLOG)
    except OSError as error:
        # The socket module appends its own text to the OS message, and a failed name lookup has no OS errno.
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error.strerror)
        message = f"cannot listen on {address} for {clients}: {reason.lower()}"
        raise SwarmError(Code.FAILED_PRECONDITION, message) from error
    sock.setblocking(False)
    return sock


def _error_response(error: SwarmError) -> pb.BootstrapResponse:
    return pb.BootstrapResponse(error=pb.BootstrapError(code=error.code.value, message=error.message))


def to_response(issued: IssuedNodeCertificate) -> pb.IssueCertificateResponse:
    """Convert an issued certificate to its protobuf response."""
    return pb.IssueCertificateResponse(
        certificate_pem=issued.cert_pem,
        root_pem=issued.root_pem,
        node_id=issued.name.node_id,
        cluster_id=issued.name.cluster_id,
        role=types_pb2.NodeRole.Name(int(issued.name.role)),  # type: ignore[arg-type]  # one of our own enum values
        issuer=issued.issuer,
        is_mesh_required=issued.is_mesh_required,
        manages_firewall=issued.manages_firewall,
    )


class _TlsContextCache:
    """Caches the server's TLS context and rebuilds it when the node's identity changes."""

    def __init__(self, identity: Callable[[], Identity]) -> None:
        self._identity = identity
        self._cached_identity = identity()
        self._context = _tls_context(self._cached_identity)

    def current(self) -> ssl.SSLContext:
        identity = self._identity()
        if identity is not self._cached_identity:
            self._cached_identity, self._context = identity, _tls_context(identity)
        return self._context


def _tls_context(identity: Identity) -> ssl.SSLContext:
    return server_context(identity.cert_pem + identity.key_pem)
