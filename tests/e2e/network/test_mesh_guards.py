"""The mesh's guards in the kernel. A veth pair stands in for WireGuard, which they know only by the device's name."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from swarmpy.model.networking.endpoints import EndpointsUpdate, HostPort, TaskHostPorts, Transport
from swarmpy.util.clock import SystemClock
from swarmpy.worker.machine import routes
from swarmpy.worker.machine.netfilter.table import TableSync
from swarmpy.worker.network.link import names
from swarmpy.worker.network.mesh.guard_ports import GuardedPorts
from swarmpy.worker.network.mesh.guard_sync import MeshGuardSync
from swarmpy.worker.network.mesh.guards import install_guards, remove_guards
from swarmpy.worker.network.mesh.layout import MeshLayout
from swarmpy.worker.network.nft.conntrack import Conntrack
from swarmpy.worker.network.nft.ingress import DnatTarget, IngressNftTable, IngressPort
from swarmpy.worker.network.view import NetworkView
from tests.support.netlab import Namespace, tcp_probe, tcp_server, udp_probe, udp_server
from tests.support.nft_host import HOST, KEY, OUTSIDE, HostLab

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]
OWN, PEER = "10.253.0.1", "10.253.0.2"
DEVICE = names.mesh(KEY)
LAYOUT = MeshLayout(IPv4Network("10.253.0.0/20"), IPv4Address(OWN), 4788, 1420)


class MeshLab(HostLab):
    """`host` reaches `peer` through the mesh's device, and has its default route via `outside`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.peer, self.mesh_table = self.namespace("peer"), TableSync()
        self.wire(self.host, DEVICE, self.peer, "mesh")
        self.host.ip(
            f"address add {OWN}/20 dev {DEVICE}", f"link set {DEVICE} mtu 1420", f"route add default via {OUTSIDE}"
        )
        self.host.sysctl("ipv4/conf/all/rp_filter", 0)
        self.host.sysctl("ipv4/conf/eth0/rp_filter", 0)
        self.peer.ip(f"address add {PEER}/20 dev mesh")
        self.outside.ip(f"route add {OWN} via {HOST}")

    def guard(self, layout: MeshLayout = LAYOUT, ports: GuardedPorts | None = None) -> tuple[str, ...]:
        return self.host.call(lambda: install_guards(self.mesh_table, KEY, layout, ports or GuardedPorts()))

    def publish(self, port: IngressPort, address: str = PEER) -> None:
        """Forward a port of the host to the same port on another machine."""
        target = DnatTarget(IPv4Address(address), port.port, remote=True)
        IngressNftTable(self.socket, KEY, IPv4Address(OWN)).sync({port: (target,)})


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[MeshLab]:
    with MeshLab(tmp_path) as made:
        yield made


def send_error(namespace: Namespace, address: str, source: tuple[str, int] = ("", 0)) -> int | None:
    """Send a datagram, and return the errno with which the kernel refuses it."""
    with namespace.socket(socket.SOCK_DGRAM) as sock:
        sock.bind(source)
        try:
            sock.sendto(b"secret", (address, 9))
        except OSError as error:
            return error.errno
    return None


def test_mesh_traffic_does_not_take_the_default_route_without_device_and_rules(lab: MeshLab) -> None:
    lab.host.ip(f"link delete {DEVICE}")
    assert send_error(lab.host, PEER) is None
    lab.guard()
    lab.host.run("nft", "flush", "ruleset")
    assert send_error(lab.host, PEER) == errno.EHOSTUNREACH
    assert routes.parse(lab.host.run("cat", "/proc/net/route"), names.is_node_device) == ("10.9.0.0/24",)


def test_mesh_addresses_leave_only_through_the_device(lab: MeshLab) -> None:
    lab.guard()
    assert send_error(lab.host, PEER) is None
    assert send_error(lab.host, OUTSIDE, (OWN, 0)) == errno.EPERM
    assert send_error(lab.host, PEER, ("", LAYOUT.port)) == errno.EPERM, "WireGuard must not run through itself"
    lab.host.ip(f"route add {PEER}/32 via {OUTSIDE}")
    assert send_error(lab.host, PEER, (HOST, 0)) == errno.EPERM


def test_mesh_address_and_task_ports_are_served_only_to_the_mesh(lab: MeshLab) -> None:
    with tcp_server(lab.host, "0.0.0.0", 20000), tcp_server(lab.host, "0.0.0.0", 27017):
        assert lab.outside.can_reach(OWN, 27017)
        lab.guard(ports=GuardedPorts(private=frozenset({(Transport.TCP, 20000)})))
        assert not lab.outside.can_reach(OWN, 27017)
        assert not lab.outside.can_reach(HOST, 20000)
        assert lab.outside.can_reach(HOST, 27017)
        assert lab.peer.can_reach(OWN, 20000)
        lab.outside.ip("address add 10.253.0.9/32 dev eth0")
        with udp_server(lab.host, HOST, 53) as clients, lab.outside.socket(socket.SOCK_DGRAM) as sock:
            sock.bind(("10.253.0.9", 0))
            sock.sendto(b"hello", (HOST, 53))
        assert clients == []


def test_containers_reach_only_published_ports_through_the_mesh(lab: MeshLab) -> None:
    host_mode = {(IPv4Address(PEER), Transport.TCP, 9092), (IPv4Address("10.253.0.3"), Transport.TCP, 22)}
    lab.guard(ports=GuardedPorts(frozenset({(Transport.TCP, 8080)}), frozenset(host_mode)))
    for port in (8080, 9092):
        with tcp_server(lab.peer, PEER, port, "peer"):
            assert tcp_probe(lab.tasks[0], PEER, port) == ("peer", OWN)
    with tcp_server(lab.peer, PEER, 22), pytest.raises(ConnectionRefusedError):
        tcp_probe(lab.tasks[0], PEER, 22)


def test_peers_cannot_use_the_node_as_a_router(lab: MeshLab) -> None:
    lab.guard()
    lab.peer.ip(f"route add default via {OWN}")
    lab.host.run(
        "nft", "-f", "-", text="table ip nat { chain c { type nat hook postrouting priority 0; masquerade; }; }"
    )
    with tcp_server(lab.outside, OUTSIDE, 80):
        assert not lab.peer.can_reach(OUTSIDE, 80)


def test_forwarded_connections_have_their_mss_clamped(lab: MeshLab) -> None:
    lab.guard()
    lab.publish(IngressPort(IPv4Address(0), 8080))
    with tcp_server(lab.peer, PEER, 8080), lab.outside.socket() as sock:
        sock.connect((HOST, 8080))
        assert 1360 < sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1380


def test_addresses_are_translated_only_during_a_conversion(lab: MeshLab) -> None:
    former = {IPv4Address(HOST): IPv4Address(OWN), IPv4Address(OUTSIDE): IPv4Address("10.253.0.3")}
    lab.guard(replace(LAYOUT, former_addresses=former))
    lab.publish(IngressPort(IPv4Address(0), 8080), OUTSIDE)
    with tcp_server(lab.outside, OUTSIDE, 8080, "unconverted"), tcp_server(lab.peer, PEER, 80, "converted"):
        assert tcp_probe(lab.host, OUTSIDE, 8080, source=OWN) == ("unconverted", HOST)
        assert tcp_probe(lab.tasks[0], HOST, 8080) == ("unconverted", HOST)
        assert tcp_probe(lab.host, PEER, 80, source=HOST) == ("converted", OWN)
    lab.guard()
    assert "snat" not in lab.host.run("nft", "list", "table", "ip", f"swarmpy_mesh_{KEY}")
    assert send_error(lab.host, OUTSIDE, (OWN, 0)) == errno.EPERM


@pytest.mark.parametrize(
    "firewall",
    [
        "table ip filter { chain INPUT { type filter hook input priority 0; policy drop; }; }",
        "table inet firewalld { chain filter_INPUT { type filter hook input priority 10; meta l4proto tcp drop; }; }",
    ],
    ids=["iptables", "firewalld"],
)
def test_known_firewalls_accept_the_device_until_the_guards_are_removed(lab: MeshLab, firewall: str) -> None:
    lab.host.run("nft", "-f", "-", text=firewall)
    before = lab.host.ruleset(), lab.host.run("ip", "route")
    assert lab.guard() == lab.guard() == ()
    with tcp_server(lab.host, "0.0.0.0", 20000):
        assert lab.peer.can_reach(OWN, 20000)
        assert not lab.outside.can_reach(HOST, 20000)
    lab.host.call(lambda: remove_guards(KEY))
    assert (lab.host.ruleset(), lab.host.run("ip", "route")) == before


def test_other_input_firewall_is_reported_until_it_has_the_rule(lab: MeshLab) -> None:
    lab.host.run(
        "nft", "-f", "-", text="table inet own { chain in { type filter hook input priority 0; policy drop; }; }"
    )
    (message,) = lab.guard()
    assert message.endswith(f'add to it: iifname "{DEVICE}*" accept')
    lab.host.run("nft", 'add rule inet own in iifname "spmesh*" accept')
    assert lab.guard() == ()


def test_a_worker_that_started_after_leaving_removes_the_guards(lab: MeshLab) -> None:
    before = lab.host.ruleset(), lab.host.run("ip", "route")
    lab.guard()
    guards = MeshGuardSync(KEY, None, lambda: NetworkView(HOST), lambda: NetworkView(HOST), lambda: None, SystemClock())
    lab.host.call(lambda: asyncio.run(guards.set_layout(None)))  # new threads inherit the namespace
    assert (lab.host.ruleset(), lab.host.run("ip", "route")) == before


def test_a_restarted_worker_guards_the_ports_of_the_saved_endpoints(lab: MeshLab) -> None:
    saved = NetworkView(OWN)
    ports = TaskHostPorts("task", "node", OWN, (HostPort(80, 20000),))
    saved.apply(EndpointsUpdate(1, complete=True, host_ports=(ports,)))
    guards = MeshGuardSync(KEY, LAYOUT, lambda: NetworkView(OWN), lambda: saved, lambda: None, SystemClock())
    lab.host.call(lambda: asyncio.run(guards.set_layout(LAYOUT)))
    with tcp_server(lab.host, "0.0.0.0", 20000):
        assert not lab.outside.can_reach(HOST, 20000)
        assert lab.peer.can_reach(OWN, 20000)


def test_removal_forgets_flows_that_were_forwarded_into_the_mesh(lab: MeshLab) -> None:
    lab.guard()
    lab.publish(IngressPort(IPv4Address(0), 53, "udp"))
    with udp_server(lab.peer, PEER, 53, "peer"), lab.outside.socket(socket.SOCK_DGRAM) as client:
        assert udp_probe(client, HOST, 53) == ("peer", OWN, HOST)
    lab.host.call(lambda: remove_guards(KEY))
    assert Conntrack(lab.socket).flows("udp") == []
