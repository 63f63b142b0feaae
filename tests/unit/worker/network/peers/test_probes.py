"""The prober on loopback, where the kernel answers before `connect` returns."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest

from scripts.cluster.polling import blocking_until
from swarmpy.util.addresses import PROBE_PORTS
from swarmpy.worker.network.peers.probes import PeerProber


@pytest.fixture
def prober(source: str, peer: str) -> Iterator[PeerProber]:
    with contextlib.closing(PeerProber(source)) as prober:
        prober.add("b", peer)
        yield prober


def test_each_probe_of_a_closed_port_is_answered_once(prober: PeerProber) -> None:
    for attempt in (0, 0, 0, 3, 0):
        prober.send("b", attempt)
        assert blocking_until(prober.collect) == {"b": attempt}
        assert prober.collect() == {}


def test_program_on_the_port_counts_as_an_answer_and_sees_no_connection(prober: PeerProber, peer: str) -> None:
    with socket.create_server((peer, PROBE_PORTS[0])) as listener:
        listener.setblocking(False)
        for _ in range(2):
            prober.send("b", 0)
            assert blocking_until(prober.collect) == {"b": 0}
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_removed_peer_gives_no_answer(prober: PeerProber) -> None:
    prober.send("b", 0)
    prober.remove("b")
    assert prober.collect() == {}
