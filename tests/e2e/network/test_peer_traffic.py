"""Which packets put a peer in use, in a real kernel."""

from __future__ import annotations

import contextlib
import socket

import pytest

from swarmpy.util.addresses import CONTROL_PORT, DISCARD_PORT, ECHO_PORT, PROBE_PORTS, VXLAN_PORT
from swarmpy.worker.machine.tcp_probes import CLOSED_TASK_PORT, start_probe
from swarmpy.worker.network.peers.traffic import PeerTraffic
from tests.support.netlab import NetworkLab, tcp_probe, tcp_server

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables", "nft")]

OWN, PEER, TASK_PORT = "10.9.0.1", "10.9.0.2", 20000
PEERS = frozenset(f"10.9.0.{number}" for number in range(2, 8))
OWN_TASK, PEER_TASK = "10.8.0.1", "10.8.0.2"


@pytest.fixture
def hosts(tmp_path):
    """Two hosts with an overlay, and the first one's record of its traffic."""
    with NetworkLab(tmp_path) as lab:
        own, peer = lab.namespace("own"), lab.namespace("peer")
        lab.wire(own, "eth0", peer, "eth0")
        for number, host in enumerate((own, peer), 1):
            host.ip(
                f"address add 10.9.0.{number}/24 dev eth0",
                f"link add overlay address 02:00:00:00:00:0{number} type vxlan id 7 "
                f"remote 10.9.0.{3 - number} dstport {VXLAN_PORT}",
                "link set overlay addrgenmode none",
                "link set overlay up",
                f"address add 10.8.0.{number}/24 dev overlay",
                f"neighbour add 10.8.0.{3 - number} lladdr 02:00:00:00:00:0{3 - number} dev overlay",
            )
        traffic = lab.enter_context(contextlib.closing(PeerTraffic("key", own.netfilter)))
        assert traffic.idle_among(PEERS) == PEERS
        yield own, peer, traffic


def refuse(host, address, port):
    with host.socket() as sock, pytest.raises(ConnectionRefusedError):
        sock.connect((address, port))


def send_datagram(host, port):
    with host.socket(socket.SOCK_DGRAM) as sock:
        sock.sendto(b"", (PEER, port))


def test_probes_replies_and_control_traffic_leave_a_peer_idle(hosts):
    own, peer, traffic = hosts
    with tcp_server(peer, PEER, TASK_PORT), tcp_server(own, OWN, TASK_PORT):
        own.call(lambda: start_probe(OWN, PEER, PROBE_PORTS[0])).close()
        own.call(lambda: start_probe(OWN, PEER, TASK_PORT)).close()
        tcp_probe(peer, OWN, TASK_PORT)
    refuse(own, PEER_TASK, CLOSED_TASK_PORT)
    refuse(peer, OWN_TASK, CLOSED_TASK_PORT)
    refuse(own, PEER, CONTROL_PORT)
    send_datagram(own, ECHO_PORT)
    send_datagram(own, DISCARD_PORT)
    assert traffic.idle_among(PEERS) == PEERS


@pytest.mark.parametrize(
    "send",
    [
        lambda host: refuse(host, PEER, TASK_PORT),
        lambda host: refuse(host, PEER_TASK, 80),
        lambda host: send_datagram(host, 53),
    ],
    ids=["a SYN", "the overlay", "a datagram"],
)
def test_one_packet_puts_a_peer_in_use_whatever_the_firewall_and_the_other_peers_do(hosts, send):
    own, _, traffic = hosts
    own.run("nft", "flush ruleset")
    assert traffic.idle_among(PEERS) == PEERS
    send(own)
    assert traffic.idle_among(PEERS) == PEERS - {PEER}
    assert traffic.idle_among(PEERS | {"10.9.0.9"}) == PEERS - {PEER} | {"10.9.0.9"}


def test_a_saved_rule_set_can_be_loaded_and_its_old_peers_are_replaced(hosts):
    own, _, traffic = hosts
    traffic.idle_among(PEERS - {PEER})
    saved = own.ruleset()
    traffic.idle_among(PEERS)
    own.run("nft", "-f", "-", text=f"flush ruleset\n{saved}")
    assert traffic.idle_among(PEERS) == PEERS
    send_datagram(own, 53)
    assert traffic.idle_among(PEERS) == PEERS - {PEER}


def test_small_swarm_has_no_table(hosts):
    own, _, traffic = hosts
    assert "update @in_use" in own.ruleset()
    assert traffic.idle_among(frozenset({PEER})) == set()
    assert own.ruleset() == ""
    assert traffic.idle_among(PEERS) == PEERS
