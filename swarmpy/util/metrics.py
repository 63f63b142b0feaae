"""A minimal asyncio HTTP server for each process's Prometheus /metrics endpoint. It has no authentication.

prometheus_client formats the response. It is imported on the first request, because most nodes are never scraped. Its
own server, `start_http_server`, is not used:

- Every node would pay for it from the start: 2.9 MB in the worker, and 1.8 MB in the manager. Stopping it takes up to
  0.5 s, which each restart would add.
- It starts a thread for each connection, without a limit or a timeout, and anyone may connect.
- It runs the collectors in that thread, but they read state that belongs to the event loop.
- It cannot bind an address that does not exist yet.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import cache
from typing import TYPE_CHECKING, Final

import structlog

from swarmpy.util.addresses import Address
from swarmpy.util.clock import SystemClock, until_tick_s

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

log = structlog.get_logger()

REQUEST_DEADLINE_S: Final = 5.0
MAX_CONNECTIONS: Final = 64
LAG_INTERVAL_S: Final = 1.0
LISTEN_BACKLOG: Final = 8
"""Kept small, because asyncio accepts this many connections at once, before our connection limit can apply."""
_IP_FREEBIND: Final = 15
_NOT_FOUND: Final = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


@asynccontextmanager
async def serve_metrics(
    make_registry: Callable[[], CollectorRegistry],
    address: Address,
    refresh: Callable[[], Awaitable[None]] | None = None,
    extra: Callable[[], Awaitable[bytes]] | None = None,
) -> AsyncIterator[None]:
    """Serve `GET /metrics` while the block runs. Failure to bind the port is only logged.

    Args:
        make_registry: called once, in a thread, before the first response.
        refresh: called before each response to fetch data that the collectors cannot fetch themselves.
        extra: returns more metrics, in the text format, to append to each response.
    """

    open_connections = 0
    registry = cache(make_registry)

    async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal open_connections
        if open_connections >= MAX_CONNECTIONS:
            # Only a few scrapers are expected; keep file descriptors free for real work.
            writer.transport.abort()
            return
        open_connections += 1
        try:
            async with asyncio.timeout(REQUEST_DEADLINE_S):
                request = await reader.readuntil(b"\r\n\r\n")
                if refresh is not None:
                    await refresh()
                if _is_scrape(request):
                    collectors = await asyncio.to_thread(registry)
                    writer.write(_build_response(collectors, b"" if extra is None else await extra()))
                else:
                    writer.write(_NOT_FOUND)
                await writer.drain()
        except (TimeoutError, OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError) as error:
            log.debug("metrics_request_failed", reason=str(error))
        finally:
            open_connections -= 1
            writer.close()

    try:
        server = await asyncio.start_server(connection, sock=_bind(address), backlog=LISTEN_BACKLOG)
    except OSError as error:
        log.warning("metrics_listen_failed", address=str(address), reason=error.strerror)
        yield
        return
    async with server:
        yield


def _bind(address: Address) -> socket.socket:
    """Return a socket for the address, which need not exist yet: a VPN's device may come up after the node."""
    sock = socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        sock.bind((address.host, address.port))
        sock.listen(LISTEN_BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def _is_scrape(request: bytes) -> bool:
    method, _, rest = request.partition(b" ")
    return method == b"GET" and rest.split(b" ", 1)[0].split(b"?", 1)[0] == b"/metrics"


def _build_response(registry: CollectorRegistry, extra: bytes) -> bytes:
    from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

    body = generate_latest(registry) + extra
    head = f"HTTP/1.1 200 OK\r\nContent-Type: {CONTENT_TYPE_LATEST}\r\nContent-Length: {len(body)}\r\n"
    return head.encode() + b"Connection: close\r\n\r\n" + body


class EventLoopLagMonitor:
    """Measures event loop lag once a second. It starts at the first scrape, since most nodes are never scraped."""

    def __init__(self) -> None:
        self._latest_s = 0.0
        self._was_read = asyncio.Event()

    @property
    def latest_s(self) -> float:
        """The latest sample, or 0 if there is none yet. Reading it starts the measurement."""
        self._was_read.set()
        return self._latest_s

    async def measure(self) -> None:
        """Take samples until cancelled."""
        await self._was_read.wait()
        clock = SystemClock()
        while True:
            delay_s = until_tick_s(clock, LAG_INTERVAL_S)
            due_s = clock.monotonic() + delay_s
            await clock.sleep(delay_s)
            self._latest_s = max(0.0, clock.monotonic() - due_s)
