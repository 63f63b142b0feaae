"""Accepting connections in a task that may be cancelled, and running coroutines together."""

import asyncio
import socket

import pytest

from swarmpy.util.aio.cancellation import accept_connection, run_all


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


async def test_run_all_returns_the_results_in_order():
    async def after_iterations(count):
        for _ in range(count):
            await asyncio.sleep(0)
        return count

    assert await run_all(map(after_iterations, (3, 0, 1))) == [3, 0, 1]
    assert await run_all([]) == []


async def test_run_all_raises_the_first_error_and_cancels_the_others():
    waiting, failing = asyncio.Future(), asyncio.Future()
    failing.set_exception(OSError("broken"))
    with pytest.raises(OSError, match="broken"):
        await run_all([waiting, failing])
    assert waiting.cancelled()
