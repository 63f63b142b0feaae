"""A load balancer on real loopback sockets, with scriptable backends and clients."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from scripts.cluster import until
from swarmpy.model.networking.endpoints import AppProtocol, Backend, HostPort, ServicePort
from swarmpy.worker.dataplane.proxy.api import BalancerLimits, ListenKey, TrafficCounterRow
from swarmpy.worker.dataplane.proxy.balancer import LoadBalancer
from tests.support.clock import FakeClock

TARGET = 80
SERVICE = "web"
Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class BackendServers:
    """Backends that run until the test ends."""

    def __init__(self) -> None:
        self._servers: dict[str, asyncio.Server] = {}
        self._writers: set[asyncio.StreamWriter] = set()
        self._idle = asyncio.Event()

    async def start(self, task_id: str, handler: Handler, port: int = 0) -> Backend:
        """Start a server that hands each connection to `handler` and closes it afterwards."""

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._writers.add(writer)
            try:
                await handler(reader, writer)
            except ConnectionError:
                pass  # the proxy may close a backend connection at any time
            finally:
                with contextlib.suppress(ConnectionError):
                    writer.close()
                    await writer.wait_closed()
                self._writers.discard(writer)

        server = await asyncio.start_server(serve, "127.0.0.1", port)
        self._servers[task_id] = server
        return backend(task_id, server.sockets[0].getsockname()[1])

    async def stop(self, task_id: str) -> None:
        """Stop accepting connections on one backend, leaving existing ones open."""
        server = self._servers.pop(task_id)
        server.close()

    def connections(self) -> int:
        """Return how many connections the backends have open."""
        return len(self._writers)

    async def aclose(self) -> None:
        for task_id in list(self._servers):
            await self.stop(task_id)
        for writer in list(self._writers):
            writer.transport.abort()
        await until(lambda: not self._writers)


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Handle a backend connection by echoing its data."""
    while data := await reader.read(1 << 16):
        writer.write(data)


def backend(task_id: str, port: int, *, slot: int = 1) -> Backend:
    """Return a ready backend of the test's service at a loopback port."""
    return Backend(task_id, SERVICE, slot, "node", "127.0.0.1", (HostPort(TARGET, port),))


class BalancerRig:
    """A load balancer with one listener for one service.

    Attributes:
        busy_calls: the result of `busy()` at each `on_busy_changed` callback.
        woken: the service of each `on_client_waiting` callback.
    """

    def __init__(self, limits: BalancerLimits) -> None:
        self.closed = False
        self.clock = FakeClock()
        self.busy_calls: list[frozenset[str]] = []
        self.woken: list[str] = []
        self.balancer = LoadBalancer(
            loop=asyncio.get_running_loop(),
            clock=self.clock,
            limits=limits,
            on_busy_changed=self._on_busy,
            on_client_waiting=self.woken.append,
        )
        self.servers = BackendServers()
        self.key = ListenKey("127.0.0.1", 0)
        self._clients: list[asyncio.StreamWriter] = []

    def _on_busy(self) -> None:
        self.busy_calls.append(self.balancer.busy())

    async def listen(self, protocol: AppProtocol, port: int = 0) -> None:
        sock = socket.create_server(("127.0.0.1", port), backlog=512)
        self.key = ListenKey("127.0.0.1", sock.getsockname()[1])
        await self.balancer.listen(self.key, sock, SERVICE, ServicePort(TARGET, app_protocol=protocol))

    def set_ready_backends(self, backends: Sequence[Backend]) -> None:
        self.balancer.apply({}, {SERVICE: tuple(backends)})

    async def open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect a client; it is closed with the rig if the test does not."""
        reader, writer = await asyncio.open_connection(*self.key[:2], limit=1 << 24)
        self._clients.append(writer)
        return reader, writer

    def counters(self, task_id: str = "") -> TrafficCounterRow:
        """Return a backend's counters, or the client-side counters if `task_id` is empty."""
        return next(row for row in self.balancer.counters() if row.task_id == task_id)

    async def close(self) -> None:
        if not self.closed:
            await self.balancer.close()
        for writer in self._clients:
            await close_connection(writer)
        await self.servers.aclose()

    async def drain(self) -> None:
        """Run the first two phases of a graceful shutdown."""
        await self.balancer.announce_shutdown()
        await self.balancer.finish_requests()

    async def stop_balancer(self) -> None:
        """Close the load balancer before the test ends."""
        self.closed = True
        await self.balancer.close()


@contextlib.asynccontextmanager
async def rig(
    protocol: AppProtocol = AppProtocol.TCP, limits: BalancerLimits | None = None, *, port: int = 0
) -> AsyncIterator[BalancerRig]:
    """Run a rig for the duration of the context. On exit, open connections are closed without draining."""
    made = BalancerRig(limits or BalancerLimits(drain_s=0.0))
    try:
        await made.listen(protocol, port)
        yield made
    finally:
        await made.close()


def reset(writer: asyncio.StreamWriter) -> None:
    """Abort a connection with a TCP reset."""
    sock = writer.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


async def close_connection(writer: asyncio.StreamWriter) -> None:
    """Close a client's connection, whatever state it is in."""
    writer.close()
    with contextlib.suppress(ConnectionError):
        try:
            async with asyncio.timeout(2):
                await writer.wait_closed()
        except TimeoutError:  # the peer is not reading the buffered data
            writer.transport.abort()
