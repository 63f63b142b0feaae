"""Limits on the gateway's connections: on their number, and on the rate of TLS handshakes.

A handshake costs far more CPU time than anything else that an unknown client can request.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakValueDictionary

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

log = structlog.get_logger()

LOG_INTERVAL_S: Final = 60.0
MAX_UNAUTHENTICATED: Final = 256
MAX_PER_CREDENTIAL: Final = 256

HANDSHAKES_PER_S: Final = 200.0
HANDSHAKE_BURST: Final = 32


@dataclass(eq=False)
class Connection:
    """A client's connection. Setting `closing` ends it.

    Attributes:
        source: the client's IP address.
        name: the abstract UNIX socket address from which the connection is relayed to the gRPC or HTTP server. The
            server uses this peer address to look the connection up.
        certificate: the digest of the verified client certificate's key, if there is one.
        credential: the digest of the first valid credential that was used on it.
        delayed_calls: how many of its calls exceeded the rate limit, and are being delayed before their rejection.
    """

    source: str
    name: str = field(default_factory=lambda: f"swarmpy-{secrets.token_hex(16)}")
    certificate: str = ""
    credential: str = ""
    delayed_calls: int = 0
    authenticated: asyncio.Event = field(default_factory=asyncio.Event)
    closing: asyncio.Event = field(default_factory=asyncio.Event)


class ConnectionTable:
    """The open connections. At a limit, an old connection is closed, so that idle ones cannot keep a new client out."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._next_log_s: dict[bool, float] = {}
        self._by_name: dict[str, Connection] = {}
        # The connections by credential, oldest first. The empty key holds the unauthenticated connections.
        self._groups: dict[str, list[Connection]] = {}

    @contextmanager
    def open(self, source: str) -> Iterator[Connection]:
        """Register a new connection during the block."""
        connection = Connection(source)
        self._by_name[connection.name] = connection
        self._add(connection, MAX_UNAUTHENTICATED)
        try:
            yield connection
        finally:
            self.close(connection)

    def get(self, name: str) -> Connection:
        if (connection := self._by_name.get(name)) is None:
            raise SwarmError(Code.UNAVAILABLE, "the connection is being closed: try again")
        return connection

    def authenticate(self, connection: Connection, credential: str) -> None:
        """Record that a connection has presented the valid credential with this digest."""
        if not connection.credential and not connection.closing.is_set():
            self._remove(connection)
            connection.credential = credential
            connection.authenticated.set()
            self._add(connection, MAX_PER_CREDENTIAL)

    def credentials_where(self, predicate: Callable[[str], bool]) -> set[str]:
        """Return the credentials of authenticated connections for which `predicate` is true."""
        return {credential for credential in self._groups if credential and predicate(credential)}

    def close_all(self, credential: str) -> None:
        for connection in tuple(self._groups.get(credential, ())):
            self.close(connection)

    def close(self, connection: Connection) -> None:
        if self._by_name.pop(connection.name, None) is not None:
            self._remove(connection)
            connection.closing.set()

    def _add(self, connection: Connection, limit: int) -> None:
        group = self._groups.setdefault(connection.credential, [])
        group.append(connection)
        if len(group) > limit:
            busiest, count = Counter(connection.source for connection in group).most_common(1)[0]
            self._log_limit(busiest, count, limit, is_authenticated=bool(connection.credential))
            self.close(next(connection for connection in group if connection.source == busiest))

    def _log_limit(self, source: str, count: int, limit: int, *, is_authenticated: bool) -> None:
        if (now_s := self._monotonic()) >= self._next_log_s.get(is_authenticated, now_s):
            self._next_log_s[is_authenticated] = now_s + LOG_INTERVAL_S
            group = "of one credential" if is_authenticated else "without a valid credential"
            reason = f"there are more than {limit} connections {group}, so this address loses its oldest"
            log.warning("connection_limit_reached", source=source, connections=count, reason=reason)

    def _remove(self, connection: Connection) -> None:
        group = self._groups[connection.credential]
        group.remove(connection)
        if not group:
            del self._groups[connection.credential]


class HandshakeQueue:
    """Runs handshakes on one thread at a limited rate, and serves the waiting addresses round-robin.

    No handshake is rejected, since a valid user may have the same address as a flooding client. `ConnectionTable`
    bounds how many wait.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._limit = RateLimiter(clock, per_second=HANDSHAKES_PER_S, burst=HANDSHAKE_BURST)
        self._thread = ThreadPoolExecutor(1, "handshakes")
        self._lock = asyncio.Lock()
        self._source_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def wait(self, source: str) -> None:
        """Return when a connection from this address may start its handshake."""
        # This gives round-robin order: asyncio's locks are FIFO, and only one connection per address waits for `_lock`.
        async with self._source_locks.setdefault(source, asyncio.Lock()), self._lock:
            while not self._limit.allows(""):
                await self._clock.sleep(1 / HANDSHAKES_PER_S)
            # Wait until the handshake thread is free. On a slow machine that thread is the bottleneck, and connections
            # must queue on the fair locks instead of in the thread's queue.
            await self.run(lambda: None)

    async def run(self, step: Callable[[], None]) -> None:
        """Run one step of a handshake. OpenSSL releases the GIL, so established connections are served meanwhile."""
        await asyncio.get_running_loop().run_in_executor(self._thread, step)

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)
