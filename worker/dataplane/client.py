"""The worker's end of the data plane's control socket. Reconnecting is the caller's decision."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Final

from swarmpy.daemon.client import connect_nonblocking
from swarmpy.errors import Code, SwarmError
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.worker.dataplane.protocol import (
    Applied,
    ClientWaiting,
    Configure,
    Counters,
    Endpoints,
    GetCounters,
    Hello,
    PortCleared,
    PortProblem,
    TakeTraffic,
    TakeVersionCounts,
    TaskServed,
    ToDataPlane,
    ToWorker,
    TrafficCounts,
    UnreachableNodes,
    VersionTraffic,
    encode,
    worker_decoder,
)

DataPlaneEvent = Hello | Applied | PortProblem | PortCleared | ClientWaiting
_READ_BYTES: Final = 256 * 1024


class DataPlaneClient:
    """A connection to the data plane, opened with `connect`.

    Exactly one asyncio task must iterate `events()`. That loop reads the socket, so `counters`, `take_traffic` and
    `take_version_counts` get no response without it.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._decoder = worker_decoder()
        self._pending: deque[ToWorker] = deque()
        self._counter_requests: list[asyncio.Future[Counters]] = []
        self._traffic_response: asyncio.Future[TrafficCounts] | None = None
        self._version_counts: tuple[VersionCounts, ...] = ()
        self._has_version_counts = asyncio.Event()
        self.hello: Hello | None = None

    @classmethod
    async def connect(cls, path: Path, *, node_id: str, cluster_id: str, timeout_s: float = 5.0) -> DataPlaneClient:
        """Connect to `path`, send the node's identity, and wait for the data plane's `Hello` (stored in `.hello`).

        Raises:
            SwarmError: UNAVAILABLE if no data plane responds within `timeout_s`.
        """
        try:
            async with asyncio.timeout(timeout_s):
                reader, writer = await asyncio.open_unix_connection(sock=connect_nonblocking(path))
                client = cls(reader, writer)
                try:
                    await client._handshake(node_id, cluster_id)
                except BaseException:
                    await client.close()
                    raise
        except OSError as error:  # a timeout too: TimeoutError is an OSError
            raise SwarmError(
                Code.UNAVAILABLE,
                f"cannot connect to the data plane at {path} ({str(error) or 'timed out'}); is swarmpyd running?",
            ) from error
        return client

    async def _handshake(self, node_id: str, cluster_id: str) -> None:
        await self._send(Configure(node_id=node_id, cluster_id=cluster_id))
        while self.hello is None:
            for message in await self._receive():
                if isinstance(message, Hello) and self.hello is None:
                    self.hello = message
                else:
                    self._pending.append(message)

    async def send_endpoints(self, payload: bytes) -> None:
        """Forward a manager's encoded `EndpointsUpdate`. Return once it is written to the socket.

        Raises:
            SwarmError: UNAVAILABLE if the connection is lost. Reconnect and send a complete update.
        """
        await self._send(Endpoints(payload=payload))

    async def send_unreachable_nodes(self, node_ids: frozenset[str], blocked_overlays: frozenset[str]) -> None:
        """Tell the data plane to avoid the tasks on nodes that this node cannot reach.

        The nodes in `node_ids` are avoided for all clients; those in `blocked_overlays` only on overlay networks.

        Raises:
            SwarmError: UNAVAILABLE if the connection is lost.
        """
        await self._send(UnreachableNodes(node_ids=node_ids, blocked_overlays=blocked_overlays))

    async def counters(self, *, timeout_s: float = 5.0) -> Counters:
        """Return the data plane's counters. Another task must be iterating `events()`.

        Raises:
            SwarmError: UNAVAILABLE if the connection is lost; DEADLINE_EXCEEDED after `timeout_s`.
        """
        response: asyncio.Future[Counters] = asyncio.get_running_loop().create_future()
        self._counter_requests.append(response)
        try:
            async with asyncio.timeout(timeout_s):
                await self._send(GetCounters())
                return await response
        except TimeoutError as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED, f"the data plane did not return its counters within {timeout_s:g} s"
            ) from error

    async def take_traffic(self, *, timeout_s: float = 2.0) -> tuple[Traffic, ...]:
        """Return the load balancer's counts since the previous call. Only one call may be in progress.

        Raises:
            SwarmError: UNAVAILABLE if the connection is lost; DEADLINE_EXCEEDED after `timeout_s`.
        """
        response: asyncio.Future[TrafficCounts] = asyncio.get_running_loop().create_future()
        self._traffic_response = response
        try:
            async with asyncio.timeout(timeout_s):
                await self._send(TakeTraffic())
                return (await response).rows
        except TimeoutError as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED, f"the data plane did not return its traffic counts within {timeout_s:g} s"
            ) from error

    async def take_version_counts(self, *, timeout_s: float = 2.0) -> tuple[VersionCounts, ...]:
        """Return the request counts by service version since the previous call.

        If the response arrives after `timeout_s`, the next call returns its counts.

        Raises:
            SwarmError: UNAVAILABLE if the connection is lost.
        """
        self._has_version_counts.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._send(TakeVersionCounts())
                await self._has_version_counts.wait()
        rows, self._version_counts = self._version_counts, ()
        return rows

    async def events(self) -> AsyncGenerator[DataPlaneEvent, None]:
        """Yield the data plane's events until the connection closes.

        Raises:
            SwarmError: CORRUPT if the data plane speaks a different protocol.
        """
        try:
            while True:
                while self._pending:
                    message = self._pending.popleft()
                    if isinstance(message, Counters):
                        self._deliver_counters(message)
                        continue
                    if isinstance(message, TrafficCounts):
                        if self._traffic_response is not None and not self._traffic_response.done():
                            self._traffic_response.set_result(message)
                        continue
                    if isinstance(message, VersionTraffic):
                        self._version_counts = merge_counts(message.rows + self._version_counts)
                        self._has_version_counts.set()
                        continue
                    if isinstance(message, TaskServed):
                        continue  # meant for `swarmpy.worker.dataplane.task_dns_client`
                    if isinstance(message, Hello):
                        self.hello = message
                    yield message
                self._pending.extend(await self._receive())
        except SwarmError as error:
            if error.code is not Code.UNAVAILABLE:
                raise
        finally:
            for waiting in self._counter_requests:
                if not waiting.done():
                    waiting.set_exception(_connection_closed_error(None))
            self._counter_requests.clear()

    def _deliver_counters(self, counters: Counters) -> None:
        # Responses arrive in request order, including those to requests that timed out.
        if self._counter_requests:
            waiting = self._counter_requests.pop(0)
            if not waiting.done():
                waiting.set_result(counters)

    async def _receive(self) -> list[ToWorker]:
        try:
            data = await self._reader.read(_READ_BYTES)
        except OSError as error:
            raise _connection_closed_error(error) from error
        if not data:
            raise _connection_closed_error(None)
        return list(self._decoder.feed(data))

    async def _send(self, message: ToDataPlane) -> None:
        try:
            self._writer.write(encode(message))
            await self._writer.drain()
        except OSError as error:
            raise _connection_closed_error(error) from error

    async def close(self) -> None:
        """Close the connection. Idempotent."""
        self._writer.close()
        try:
            await self._writer.wait_closed()
        except OSError:
            return  # the connection was already broken


def _connection_closed_error(error: OSError | None) -> SwarmError:
    return SwarmError(
        Code.UNAVAILABLE,
        f"the data plane closed the connection ({'end of stream' if error is None else error}); reconnect",
    )
