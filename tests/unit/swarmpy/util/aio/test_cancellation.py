"""Accepting connections in a task that may be cancelled."""

import asyncio
import socket

import pytest

from swarmpy.util.aio.cancellation import accept_connection


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


@pytest.mark.parametrize("iterations", range(5))
async def test_a_connection_that_arrives_just_before_a_cancellation_is_not_lost(listener, iterations):
    accepting = asyncio.create_task(accept_connection(listener))
    await asyncio.sleep(0)
    with socket.create_connection(listener.getsockname()) as client:
        for _ in range(iterations):
            await asyncio.sleep(0)
        accepting.cancel()
        await asyncio.wait([accepting])
        async with asyncio.timeout(10):
            sock, peer = await (accept_connection(listener) if accepting.cancelled() else accepting)
        with sock:
            assert (peer, sock.getblocking()) == (client.getsockname(), False)
