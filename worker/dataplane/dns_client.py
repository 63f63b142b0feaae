"""A minimal DNS client: queries over UDP and retries over TCP if the response is truncated."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Final, NamedTuple

import tenacity

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.namespace import open_in

DNS_PORT: Final = 53
ATTEMPTS: Final = 3
ATTEMPT_TIMEOUT_S: Final = 2.0
_TRUNCATED: Final = 0x02  # TC bit, in the third byte of a response
_MAX_MESSAGE_BYTES: Final = 65535


class NameServer(NamedTuple):
    """The address of a DNS server. If `netns` is set, it is reached from that network namespace."""

    host: str
    port: int
    netns: Path | None = None

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


async def send_query(query: bytes, server: NameServer) -> bytes:
    """Send a DNS query and return the response, both in wire format.

    Raises:
        SwarmError: UNAVAILABLE if the server does not respond.
    """
    try:
        response = await _query_udp(query, server)
        return await _query_tcp(query, server) if len(response) > 2 and response[2] & _TRUNCATED else response
    except (OSError, EOFError) as error:
        raise SwarmError(Code.UNAVAILABLE, f"the DNS server at {server} is not responding: {error}") from error


async def _query_udp(query: bytes, server: NameServer) -> bytes:
    loop = asyncio.get_running_loop()
    with _open_socket(server, socket.SOCK_DGRAM) as sock:
        await loop.sock_connect(sock, (server.host, server.port))

        async def attempt() -> bytes:
            await loop.sock_sendall(sock, query)
            async with asyncio.timeout(ATTEMPT_TIMEOUT_S):
                return await loop.sock_recv(sock, _MAX_MESSAGE_BYTES)

        retrying = tenacity.AsyncRetrying(
            retry=tenacity.retry_if_exception_type(TimeoutError), stop=tenacity.stop_after_attempt(ATTEMPTS)
        )
        try:
            return await retrying(attempt)
        except tenacity.RetryError:
            raise TimeoutError(f"timed out after {ATTEMPTS * ATTEMPT_TIMEOUT_S:g} s") from None


async def _query_tcp(query: bytes, server: NameServer) -> bytes:
    loop = asyncio.get_running_loop()
    with _open_socket(server, socket.SOCK_STREAM) as sock:
        async with asyncio.timeout(ATTEMPT_TIMEOUT_S):
            await loop.sock_connect(sock, (server.host, server.port))
            await loop.sock_sendall(sock, len(query).to_bytes(2, "big") + query)
            size = int.from_bytes(await _recv_exactly(sock, 2), "big")
            return await _recv_exactly(sock, size)


async def _recv_exactly(sock: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        chunk = await asyncio.get_running_loop().sock_recv(sock, size - len(data))
        if not chunk:
            raise EOFError("the connection was closed")
        data += chunk
    return data


def _open_socket(server: NameServer, kind: socket.SocketKind) -> socket.socket:
    return open_in(server.netns, lambda: socket.socket(socket.AF_INET, kind | socket.SOCK_NONBLOCK))
