from __future__ import annotations

import errno

import pytest

from swarmpy.worker.machine.netfilter.sock import errno_to_error
from swarmpy.worker.network.peers.traffic import PeerTraffic


@pytest.mark.parametrize(("prefix", "attempts"), [("10.0.0.", 1), ("fd00::", 0)], ids=["no root", "IPv6"])
def test_no_peer_is_idle_if_the_kernel_cannot_record_the_traffic(prefix, attempts):
    opened = []

    def open_socket():
        opened.append(True)
        raise errno_to_error(errno.EPERM, "set up a socket to netfilter")

    traffic, peers = PeerTraffic("key", open_socket), frozenset(f"{prefix}{number}" for number in range(1, 20))
    assert [traffic.idle_among(peers) for _ in range(3)] == [set()] * 3
    assert len(opened) == attempts
