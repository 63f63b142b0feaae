from __future__ import annotations

import errno
from socket import inet_aton

import pytest

from swarmpy.worker.machine.netfilter.sock import errno_to_error
from swarmpy.worker.network.peers.traffic import PeerTraffic
from tests.support.netfilter import FakeNetfilter


class FakeSocket(FakeNetfilter):
    def close(self) -> None:
        pass


def test_the_table_is_restored_after_a_flush_and_deleted_at_the_end():
    kernel, peers = FakeSocket(), frozenset(f"10.0.0.{number}" for number in range(1, 20))
    traffic = PeerTraffic("key", lambda: kernel)
    assert traffic.idle_among(peers) == peers
    assert traffic.idle_among(peers) == peers
    assert len(kernel.batches) == 1
    kernel.tables.clear()
    assert traffic.idle_among(peers) == peers
    assert kernel.tables["swarmpy_peers_key"].sets["peers"].keys() == set(map(inet_aton, peers))
    traffic.close()
    assert not kernel.tables


@pytest.mark.parametrize(("prefix", "attempts"), [("10.0.0.", 1), ("fd00::", 0)], ids=["no root", "IPv6"])
def test_no_peer_is_idle_if_the_kernel_cannot_record_the_traffic(prefix, attempts):
    opened = []

    def open_socket():
        opened.append(True)
        raise errno_to_error(errno.EPERM, "set up a socket to netfilter")

    traffic, peers = PeerTraffic("key", open_socket), frozenset(f"{prefix}{number}" for number in range(1, 20))
    assert [traffic.idle_among(peers) for _ in range(3)] == [set()] * 3
    assert len(opened) == attempts
