"""Rate limiting of failed logins and anonymous calls, before they reach the manager.

The gateway knows the digests of the valid credentials, so it never limits calls that use them, whatever else comes
from the same address. The gateway grants nothing: the manager authenticates every call that is forwarded.
"""

from __future__ import annotations

from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.gateway.connections import Connection, ConnectionTable
from swarmpy.gateway.protocol import GatewayUpdate
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

log = structlog.get_logger()

REJECTION_DELAY_S: Final = 1.0
MAX_DELAYED_CALLS: Final = 16
"""Calls over the rate limit are delayed and then rejected. A connection with more delayed calls than this is closed."""


class _Limit:
    """A rate limit for each source address, and one that is 20 times higher for all of them together."""

    def __init__(self, clock: Clock, *, per_second: float, burst: int) -> None:
        self._each = RateLimiter(clock, per_second=per_second, burst=burst)
        self._total = RateLimiter(clock, per_second=20 * per_second, burst=20 * burst)

    def allows(self, source: str) -> bool:
        return self._each.allows(source) and self._total.allows("")


class LoginLimiter:
    """Decides which calls are forwarded to the manager, and closes the connections of revoked credentials."""

    def __init__(self, connections: ConnectionTable, clock: Clock) -> None:
        self._connections = connections
        self._clock = clock
        self._expiry_by_digest: dict[str, float] = {}
        self._invalid_before: set[str] = set()
        self._unknown = _Limit(clock, per_second=1.0, burst=10)
        self._anonymous = _Limit(clock, per_second=2.0, burst=20)
        self._log_limit = RateLimiter(clock, per_second=0.1, burst=1)

    def apply(self, update: GatewayUpdate) -> None:
        if update.settings is not None:
            self._expiry_by_digest.clear()
        self._expiry_by_digest.update(update.credentials)
        for digest in update.revoked:
            self._expiry_by_digest.pop(digest, None)
        # Close a connection only once its credential is invalid in two updates in a row. That gives the manager time
        # to end the open calls with an error that says why.
        invalid = self._connections.credentials_where(lambda digest: not self.is_valid(digest))
        for digest in invalid & self._invalid_before:
            self._connections.close_all(digest)
        self._invalid_before = invalid

    def is_valid(self, digest: str) -> bool:
        expires_at = self._expiry_by_digest.get(digest)
        return expires_at is not None and not 0 < expires_at <= self._clock.now()

    async def admit(self, connection: Connection, digest: str) -> None:
        """Raise RESOURCE_EXHAUSTED unless a call with this credential may be forwarded.

        Calls with unknown credentials are allowed at a low rate, since only the manager can tell whether such a
        credential is new, expired or wrong.
        """
        if not self.is_valid(digest):
            if self._unknown.allows(connection.source):
                return
            await self._delay(connection)
            if not self.is_valid(digest):  # check again: a new credential may have arrived during the delay
                raise SwarmError(
                    Code.RESOURCE_EXHAUSTED,
                    "too many failed logins: the token or certificate is wrong, expired or revoked; use a valid one",
                )
        self._connections.authenticate(connection, digest)

    def confirm(self, connection: Connection, digest: str) -> None:
        """Record that the manager accepted a credential that its updates to the gateway did not list yet."""
        self._connections.authenticate(connection, digest)

    async def admit_anonymous(self, connection: Connection) -> None:
        """Raise RESOURCE_EXHAUSTED unless a call that needs no credential may be forwarded."""
        if not self._anonymous.allows(connection.source):
            await self._delay(connection)
            raise SwarmError(Code.RESOURCE_EXHAUSTED, "too many logins at once: try again", retryable=True)

    async def _delay(self, connection: Connection) -> None:
        if self._log_limit.allows(""):
            log.warning("logins_rate_limited", source=connection.source)
        connection.delayed_calls += 1
        try:
            if connection.delayed_calls > MAX_DELAYED_CALLS:
                self._connections.close(connection)
            await self._clock.sleep(REJECTION_DELAY_S)
        finally:
            connection.delayed_calls -= 1
