"""A closed-loop HTTP load generator that counts failures by cause."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from typing import Final

from scripts.cluster import until

REQUEST_TIMEOUT_S: Final = 10.0

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class HttpLoad:
    """Sends requests to several addresses, round-robin.

    With `keep`, a client reuses its connection until the server sends `Connection: close`. Requests are never retried,
    so a failure on a reused connection counts like any other.
    """

    def __init__(self, addresses: Sequence[tuple[str, int]], *, keep: bool) -> None:
        self._addresses = addresses
        self._keep_alive = keep
        self.requests = 0
        self.failures: Counter[str] = Counter()

    @property
    def failed(self) -> int:
        return self.failures.total()

    @contextlib.asynccontextmanager
    async def running(self, clients: int) -> AsyncIterator[None]:
        """Generate load for the duration of the context. On exit, wait for requests in flight."""
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for number in range(clients):
                group.create_task(self._client(number, stop))
            try:
                yield
            finally:
                stop.set()

    async def wait_for_requests(self, count: int) -> None:
        """Wait until `count` more requests have been sent."""
        goal = self.requests + count

        async def reached() -> bool:
            return self.requests >= goal

        await until(reached, what=f"{count} more requests are sent", deadline_s=REQUEST_TIMEOUT_S * 3)

    async def _client(self, number: int, stop: asyncio.Event) -> None:
        connection: Connection | None = None
        while not stop.is_set():
            address = self._addresses[number % len(self._addresses)]
            number += 1
            self.requests += 1
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    connection = connection or await asyncio.open_connection(*address)
                    reusable = await self._request(connection)
            except (OSError, TimeoutError, ValueError, asyncio.IncompleteReadError) as error:
                self.failures[f"{type(error).__name__}: {error}"] += 1
                reusable = False
            if connection is not None and not reusable:
                connection[1].close()
                connection = None
        if connection is not None:
            connection[1].close()

    async def _request(self, connection: Connection) -> bool:
        """Send one request and read the response. Return whether the connection can be reused."""
        reader, writer = connection
        end = b"" if self._keep_alive else b"Connection: close\r\n"
        writer.write(b"GET / HTTP/1.1\r\nHost: bench\r\n" + end + b"\r\n")
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        if not head.startswith(b"http/1.1 200"):
            raise ValueError(head.split(b"\r\n", 1)[0].decode("latin-1"))
        length = int(head.split(b"content-length: ", 1)[1].split(b"\r\n", 1)[0])
        await reader.readexactly(length)
        return self._keep_alive and b"connection: close" not in head
