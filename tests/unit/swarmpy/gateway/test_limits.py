"""The gateway's limits on connections and logins."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack

from swarmpy.gateway.connections import MAX_UNAUTHENTICATED, ConnectionTable
from swarmpy.gateway.logins import MAX_DELAYED_CALLS, LoginLimiter
from swarmpy.gateway.protocol import GatewayUpdate
from tests.support.clock import FakeClock


def test_a_flood_of_connections_displaces_only_its_own():
    table = ConnectionTable()
    with ExitStack() as stack:
        elsewhere, user = stack.enter_context(table.open("10.0.0.1")), stack.enter_context(table.open("10.0.0.2"))
        table.authenticate(user, "digest")
        flood = [stack.enter_context(table.open("10.0.0.2")) for _ in range(2 * MAX_UNAUTHENTICATED)]
        still_open = [one for one in (elsewhere, user, *flood) if not one.closing.is_set()]
    assert still_open == [elsewhere, user, *flood[1 - MAX_UNAUTHENTICATED :]]


async def test_a_connection_with_many_failing_calls_at_once_is_closed():
    table, clock = ConnectionTable(), FakeClock()
    logins = LoginLimiter(table, clock)
    with table.open("10.0.0.1") as connection:
        calls = [logins.admit(connection, "wrong") for _ in range(10 + MAX_DELAYED_CALLS + 1)]
        results, _ = await asyncio.gather(asyncio.gather(*calls, return_exceptions=True), clock.advance(1))
        assert (results.count(None), connection.closing.is_set()) == (10, True)


async def test_expiry_closes_a_credentials_connections():
    table, clock = ConnectionTable(), FakeClock()
    logins = LoginLimiter(table, clock)
    logins.apply(GatewayUpdate(True, credentials={"short": clock.now() + 5, "endless": 0.0}))
    with table.open("10.0.0.1") as short, table.open("10.0.0.1") as endless:
        await logins.admit(short, "short")
        await logins.admit(endless, "endless")
        await clock.advance(5)
        logins.apply(GatewayUpdate(True))
        logins.apply(GatewayUpdate(True))
        assert (short.closing.is_set(), endless.closing.is_set()) == (True, False)
