"""The table of the gateway's open connections, and the limits on their number."""

from __future__ import annotations

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from swarmpy.errors import Code, SwarmError

MAX_UNAUTHENTICATED: Final = 256
MAX_PER_CREDENTIAL: Final = 256


@dataclass(eq=False)
class Connection:
    """A client's connection. Setting `closing` ends it.

    Attributes:
        source: the client's IP address.
        name: the abstract socket address from which it is relayed, by which the gRPC and HTTP servers look it up.
        certificate: the digest of the verified client certificate's key, if there is one.
        credential: the digest of the first valid credential that was used on it.
        delayed_calls: how many of its calls are waiting to be rejected by the rate limit.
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

    def __init__(self) -> None:
        self._by_name: dict[str, Connection] = {}
        # By credential, oldest first. The empty key holds the unauthenticated ones.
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
        """Return the matching credentials among those of authenticated connections."""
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
            busiest, _ = Counter(one.source for one in group).most_common(1)[0]
            self.close(next(one for one in group if one.source == busiest))

    def _remove(self, connection: Connection) -> None:
        group = self._groups[connection.credential]
        group.remove(connection)
        if not group:
            del self._groups[connection.credential]
