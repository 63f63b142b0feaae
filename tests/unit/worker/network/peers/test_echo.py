"""The MTU test on loopback, against the real responder and against one behind a bad link."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket

import pytest

from swarmpy.model.networking.ping import PathMtu
from swarmpy.util.addresses import ECHO_PORT
from swarmpy.util.aio.cancellation import wait_readable
from swarmpy.util.clock import SystemClock
from swarmpy.worker.network.peers.echo import EchoResponder, measure_mtu
from tests.support.clock import FakeClock


async def test_responder_acknowledges_only_test_datagrams_and_never_with_more_bytes(source: str, peer: str) -> None:
    with contextlib.closing(EchoResponder()) as responder, socket.socket(type=socket.SOCK_DGRAM) as client:
        responder.listen_on([peer])
        assert await measure_mtu(source, peer, SystemClock()) == PathMtu(65535, 65535)
        for datagram in (b"", b"swarmpy?", b"swarmpy!loop", bytes(100), b"swarmpy?last" + bytes(100)):
            client.sendto(datagram, (peer, ECHO_PORT))
        await wait_readable(client.fileno())
        assert client.recv(1000) == b"swarmpy!last"


async def test_mtu_is_unknown_without_a_responder(source: str, peer: str) -> None:
    clock = FakeClock()
    assert await clock.run_until_complete(measure_mtu(source, peer, clock)) is None


@pytest.mark.parametrize("largest", [1399, 65535])
async def test_loss_does_not_change_the_size_that_is_found(source: str, peer: str, largest: int) -> None:
    rng, clock, loop = random.Random(1), FakeClock(), asyncio.get_running_loop()
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((peer, ECHO_PORT))

        def acknowledge() -> None:
            datagram, sender = sock.recvfrom(65535)
            if len(datagram) + 28 <= largest and rng.random() > 0.2:
                sock.sendto(b"swarmpy!" + datagram[8:12], sender)

        loop.add_reader(sock, acknowledge)
        try:
            assert await clock.run_until_complete(measure_mtu(source, peer, clock)) == PathMtu(largest, 65535)
        finally:
            loop.remove_reader(sock)
