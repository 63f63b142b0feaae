"""The gateway's limits on connections and logins."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack, closing

from structlog.testing import capture_logs

from swarmpy.gateway.connections import (
    HANDSHAKE_BURST,
    HANDSHAKES_PER_S,
    MAX_PER_CREDENTIAL,
    MAX_UNAUTHENTICATED,
    ConnectionTable,
    HandshakeQueue,
)
from swarmpy.gateway.listener import UNAUTHENTICATED_INPUT_BYTES, _relay_input
from swarmpy.gateway.logins import MAX_DELAYED_CALLS, LoginLimiter
from swarmpy.gateway.protocol import GatewayUpdate
from swarmpy.gateway.tls_stream import READ_BYTES
from tests.support.clock import FakeClock, settle


def test_a_reached_limit_is_logged_once_a_minute():
    times_s = iter((0.0, 59.0, 60.0))
    table = ConnectionTable(lambda: next(times_s))
    with ExitStack() as stack, capture_logs() as logs:
        for _ in range(MAX_PER_CREDENTIAL + 3):
            table.authenticate(stack.enter_context(table.open("10.0.0.2")), "digest")
    assert [(log["event"], log["source"]) for log in logs] == [("connection_limit_reached", "10.0.0.2")] * 2
    assert "of one credential" in logs[0]["reason"]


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


async def test_handshakes_are_rate_limited_and_another_address_does_not_wait_for_a_flood():
    clock, started = FakeClock(), []
    sources, start_s = [*["10.0.0.1"] * 200, "10.0.0.2"], clock.monotonic()

    async def connect(queue, source):
        await queue.wait(source)
        started.append(source)

    async def connect_all():
        with closing(HandshakeQueue(clock)) as queue:
            await asyncio.gather(*(connect(queue, source) for source in sources))

    await clock.run_until_complete(connect_all())
    assert started == ["10.0.0.1", "10.0.0.2", *["10.0.0.1"] * 199]
    assert clock.monotonic() - start_s >= (200 - HANDSHAKE_BURST) / HANDSHAKES_PER_S


class Upload:
    """A client's stream of four times the input that is relayed before a login."""

    def __init__(self):
        self.read_bytes = 0

    async def read(self):
        data = bytes(READ_BYTES if self.read_bytes < 4 * UNAUTHENTICATED_INPUT_BYTES else 0)
        self.read_bytes += len(data)
        return data

    async def wait_disconnected(self):
        return


async def test_input_above_the_limit_is_not_read_until_the_connection_is_authenticated():
    table, upload, (backend, server) = ConnectionTable(), Upload(), socket.socketpair()

    async def receive():
        while await asyncio.get_running_loop().sock_recv(server, READ_BYTES):
            pass

    with backend, server, table.open("10.0.0.1") as connection:
        backend.setblocking(False)
        server.setblocking(False)
        relay = asyncio.gather(_relay_input(upload, backend, connection), receive())
        await settle()
        assert upload.read_bytes == UNAUTHENTICATED_INPUT_BYTES + READ_BYTES
        table.authenticate(connection, "digest")
        await relay
    assert upload.read_bytes == 4 * UNAUTHENTICATED_INPUT_BYTES
