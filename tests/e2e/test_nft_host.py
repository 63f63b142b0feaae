"""The host's nftables table with real packets: published ports, masquerading and isolation."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.allocator.subnets import FIRST_VNI, VNI_COUNT
from swarmpy.model.networking import endpoints
from swarmpy.worker.machine.netfilter.expressions import interface
from swarmpy.worker.machine.netfilter.table import delete_table
from swarmpy.worker.network.nft import host_rules
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS, EgressConfig, HostPortForward, Transport
from swarmpy.worker.network.nft.host_table import HostNftTable
from swarmpy.worker.network.snapshot import PrivatePort
from tests.support.netlab import TIMEOUT_S, tcp_probe, tcp_server, udp_probe, udp_server
from tests.support.nft_host import GATEWAY, HOST, KEY, LINKS, OUTSIDE, TASKS, HostLab

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]


LED = """
table ip others {
    chain prerouting {
        type nat hook prerouting priority dstnat;
        tcp dport 8081 dnat to 10.8.0.2:80
    }
}
"""
TEXTS = Path(__file__).parent.parent / "testdata" / "nft"


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[HostLab]:
    with HostLab(tmp_path) as made:
        yield made


def published(
    port: int,
    task: int = 0,
    *,
    address: str = HOST,
    target_port: int = 80,
    transport: Transport = "tcp",
    private: bool = False,
) -> HostPortForward:
    return HostPortForward(transport, IPv4Address(address), port, IPv4Address(TASKS[task]), target_port, private)


def test_published_port_is_forwarded_from_any_source(lab: HostLab) -> None:
    lab.table.change(add=[published(8080)])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web") as clients:
        assert tcp_probe(lab.outside, HOST, 8080) == ("web", OUTSIDE)
        assert tcp_probe(lab.host, HOST, 8080) == ("web", HOST)
        assert tcp_probe(lab.tasks[1], HOST, 8080) == ("web", TASKS[1])
        # To itself it goes by way of the gateway, for it would drop what comes from its own address.
        assert tcp_probe(lab.tasks[0], HOST, 8080) == ("web", "172.18.0.1")
        assert len(clients) == 4


def test_private_port_is_reachable_only_from_nodes(lab: HostLab) -> None:
    lab.table.change(add=[published(20000, private=True), published(8080)])
    lab.table.set_nodes([IPv4Address(HOST)])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"):
        assert tcp_probe(lab.host, HOST, 20000) == ("web", HOST)
        assert not lab.outside.can_reach(HOST, 20000)
        assert not lab.tasks[1].can_reach(HOST, 20000)
        assert tcp_probe(lab.outside, HOST, 8080) == ("web", OUTSIDE)
        with lab.outside.socket() as early:
            early.setblocking(False)
            early.connect_ex((HOST, 20000))
            lab.table.set_nodes([IPv4Address(HOST), IPv4Address(OUTSIDE)])
            early.settimeout(TIMEOUT_S)
            lines = early.makefile("rw")
            assert lines.readline() == f"web {OUTSIDE}\n", "who came before his name was known has waited"
            lab.table.set_nodes([IPv4Address(HOST)])
            assert not lab.outside.can_reach(HOST, 20000)
            print("still here", file=lines, flush=True)
            assert lines.readline() == "still here\n"


def test_task_reaches_no_private_port_of_any_node(lab: HostLab) -> None:
    """`outside` stands for another node. Both have a task at port 20000, and another program at port 27017."""
    ports = [PrivatePort(node, endpoints.Transport.TCP, 20000) for node in (HOST, OUTSIDE)]
    lab.table.set_task_ports(ports, IPv4Address(HOST))
    for node in (lab.host, lab.outside):
        for port in (20000, 27017):
            lab.enter_context(tcp_server(node, "0.0.0.0", port))
    assert [lab.tasks[0].can_reach(address, 20000) for address in (OUTSIDE, HOST, GATEWAY)] == [False] * 3
    assert [lab.tasks[0].can_reach(address, 27017) for address in (OUTSIDE, HOST, GATEWAY)] == [True] * 3
    assert lab.host.can_reach(OUTSIDE, 20000)
    lab.table.set_task_ports([], IPv4Address(HOST))
    assert lab.tasks[0].can_reach(OUTSIDE, 20000)


def test_vxlan_packets_are_accepted_only_from_nodes(lab: HostLab) -> None:
    dockers_vni = 4097
    with lab.host.socket(socket.SOCK_DGRAM) as tunnel, lab.outside.socket(socket.SOCK_DGRAM) as sender:
        tunnel.bind((HOST, 4789))

        def first_to_arrive(*vnis: int) -> int:
            for vni in vnis:
                sender.sendto(b"\x08\0\0\0" + (vni << 8).to_bytes(4, "big"), (HOST, 4789))
            return int.from_bytes(tunnel.recv(8)[4:7], "big")

        lab.table.set_nodes([IPv4Address(HOST)])
        assert first_to_arrive(FIRST_VNI, FIRST_VNI + VNI_COUNT - 1, dockers_vni) == dockers_vni
        lab.table.set_nodes([IPv4Address(HOST), IPv4Address(OUTSIDE)])
        assert first_to_arrive(FIRST_VNI) == FIRST_VNI


def test_internal_task_has_no_egress_but_is_reachable(lab: HostLab) -> None:
    """Its own namespace has no rules here, as if it had written its packets by itself."""
    link = f"{LINKS.prefix}{0:07}"
    lab.table.change(add=[published(8080)])
    lab.table.set_task("task", {host_rules.INTERNAL_ONLY_SET: [interface(link)]})
    with tcp_server(lab.outside, OUTSIDE, 80, "out"), tcp_server(lab.host, HOST, 81, "host"):
        assert not lab.tasks[0].can_reach(OUTSIDE, 80)
        assert not lab.tasks[0].can_reach(HOST, 81)
        assert tcp_probe(lab.tasks[1], OUTSIDE, 80) == ("out", HOST)
        with tcp_server(lab.tasks[0], TASKS[0], 80, "web"):
            assert tcp_probe(lab.outside, HOST, 8080) == ("web", OUTSIDE)
        lab.table.set_task("task", {})
        assert tcp_probe(lab.tasks[0], OUTSIDE, 80) == ("out", HOST)


def test_task_cannot_send_to_tunnel_ports(lab: HostLab) -> None:
    (port,) = LINKS.tunnel_ports
    with udp_server(lab.host, HOST, port, "here"), udp_server(lab.outside, OUTSIDE, port, "there"):
        for node in (HOST, OUTSIDE):
            with lab.tasks[0].socket(socket.SOCK_DGRAM) as sock:
                sock.settimeout(0.3)
                with pytest.raises(TimeoutError):
                    udp_probe(sock, node, port)
        with lab.host.socket(socket.SOCK_DGRAM) as sock:
            assert udp_probe(sock, OUTSIDE, port)[0] == "there"
    with udp_server(lab.outside, OUTSIDE, port + 1, "other"), lab.tasks[0].socket(socket.SOCK_DGRAM) as sock:
        assert udp_probe(sock, OUTSIDE, port + 1)[0] == "other"


def test_host_forwarding_only_for_tasks_does_not_route_other_traffic(lab: HostLab) -> None:
    inner = lab.namespace("inner")
    lab.wire(lab.host, "eth1", inner, "eth0")
    lab.host.ip("address add 10.8.0.1/24 dev eth1")
    inner.ip("address add 10.8.0.2/24 dev eth0", "route add default via 10.8.0.1")
    lab.outside.ip(f"route add 10.8.0.0/24 via {HOST}")
    with tcp_server(inner, "10.8.0.2", 80, "inner"), tcp_server(lab.outside, OUTSIDE, 80, "out"):
        assert tcp_probe(lab.outside, "10.8.0.2", 80) == ("inner", OUTSIDE)
        lab.table.links = replace(LINKS, is_router=False)
        lab.table.ensure()
        assert not lab.outside.can_reach("10.8.0.2", 80)
        assert not inner.can_reach(OUTSIDE, 80)
        assert tcp_probe(lab.tasks[0], "10.8.0.2", 80) == ("inner", "10.8.0.1")
        lab.host.run("nft", "-f", "-", text=LED)
        assert tcp_probe(lab.outside, HOST, 8081) == ("inner", OUTSIDE), "what somebody leads there on purpose goes on"


def test_port_on_loopback_is_reachable_only_locally(lab: HostLab) -> None:
    lab.table.change(add=[published(8080, address="127.0.0.5")])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"):
        assert tcp_probe(lab.host, "127.0.0.5", 8080) == ("web", "172.18.0.1")
        assert tcp_probe(lab.host, "127.0.0.5", 8080, source="127.0.0.9") == ("web", "172.18.0.1")
        with pytest.raises(ConnectionRefusedError):
            tcp_probe(lab.host, HOST, 8080)


def test_wildcard_address_matches_only_local_addresses(lab: HostLab) -> None:
    lab.table.change(add=[published(8080, address=str(ANY_ADDRESS))])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"), tcp_server(lab.outside, OUTSIDE, 8080, "other"):
        assert tcp_probe(lab.outside, HOST, 8080) == ("web", OUTSIDE)
        assert tcp_probe(lab.host, "127.0.0.1", 8080) == ("web", "172.18.0.1")
        assert tcp_probe(lab.tasks[1], OUTSIDE, 8080) == ("other", HOST)


def test_udp_replies_come_from_the_published_address(lab: HostLab) -> None:
    lab.table.change(add=[published(5353, transport="udp", target_port=53)])
    with udp_server(lab.tasks[0], TASKS[0], 53, "dns"):
        for client, seen in ((lab.outside, OUTSIDE), (lab.host, HOST), (lab.tasks[0], "172.18.0.1")):
            with client.socket(socket.SOCK_DGRAM) as sock:
                assert udp_probe(sock, HOST, 5353) == ("dns", seen, HOST)


def test_egress_traffic_is_masqueraded(lab: HostLab) -> None:
    with tcp_server(lab.outside, OUTSIDE, 80, "out"):
        assert tcp_probe(lab.tasks[0], OUTSIDE, 80) == ("out", HOST)


def test_only_published_ports_can_be_reached(lab: HostLab) -> None:
    lab.table.change(add=[published(8080)])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"):
        assert tcp_probe(lab.host, TASKS[0], 80)[0] == "web"  # the machine itself may
        assert not lab.tasks[1].can_reach(TASKS[0], 80)
        assert not lab.outside.can_reach(TASKS[0], 80)


def test_a_task_cannot_reach_the_loopback_of_the_host(lab: HostLab) -> None:
    # What a task with raw sockets could do: send to the host's loopback by way of its gateway.
    task = lab.tasks[0]
    task.sysctl("ipv4/conf/eth0/route_localnet", 1)
    task.ip("link set lo down", "route add 127.0.0.66/32 via 172.18.0.1 dev eth0 src 172.18.0.2")
    task.ip("rule add pref 1 to 127.0.0.66 lookup main", "rule add pref 2 lookup local", "rule del pref 0")
    with tcp_server(lab.host, "127.0.0.66", 2222, "secret"):
        assert not task.can_reach("127.0.0.66", 2222)
        lab.host.run("nft", "flush", "chain", lab.table.name, "raw")
        assert task.can_reach("127.0.0.66", 2222), "otherwise this test shows nothing"


def test_connections_survive_unpublishing_their_port(lab: HostLab) -> None:
    port = published(8080)
    lab.table.change(add=[port])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"), lab.outside.socket() as kept:
        kept.connect((HOST, 8080))
        lines = kept.makefile("rw")
        assert lines.readline() == f"web {OUTSIDE}\n"
        lab.table.change(remove=[port])
        with pytest.raises(ConnectionRefusedError):
            tcp_probe(lab.outside, HOST, 8080)
        print("still here", file=lines, flush=True)
        assert lines.readline() == "still here\n"


def test_a_port_moves_to_another_task_in_one_step(lab: HostLab) -> None:
    old, new = published(8080, 0), published(8080, 1)
    lab.table.change(add=[old])
    with tcp_server(lab.tasks[0], TASKS[0], 80, "old"), tcp_server(lab.tasks[1], TASKS[1], 80, "new"):
        assert tcp_probe(lab.outside, HOST, 8080)[0] == "old"
        with pytest.raises(
            SwarmError, match=r"cannot forward tcp port 8080 on 10\.9\.0\.1 to 172\.18\.0\.3:80"
        ) as refused:
            lab.table.change(add=[new])
        assert refused.value.code == Code.ALREADY_EXISTS
        assert tcp_probe(lab.outside, HOST, 8080)[0] == "old"
        lab.table.change(remove=[old], add=[new])
        assert tcp_probe(lab.outside, HOST, 8080)[0] == "new"


def test_changes_are_idempotent(lab: HostLab) -> None:
    ports = [published(8080), published(8081, 1), published(8080, transport="udp"), published(1, address="0.0.0.0")]
    for _ in range(2):
        lab.table.change(add=ports)
    after = HostNftTable(lab.socket, KEY, LINKS)
    after.sync(ports)
    after.ensure()
    assert after.publications == lab.table.publications == frozenset(ports)
    for _ in range(2):
        after.change(remove=ports[:3])
    assert "elements = { 172.18.0.2 . 172.18.0.2 }" in lab.host.ruleset()
    after.sync(ports[1:2])
    after.ensure()
    assert after.publications == frozenset(ports[1:2])


def test_table_with_another_layout_is_replaced_and_keeps_its_ports(lab: HostLab) -> None:
    lab.table.change(add=[published(8080)])
    moved = HostNftTable(lab.socket, KEY, EgressConfig(LINKS.prefix, IPv4Network("172.18.16.0/20")))
    moved.sync(lab.table.publications)
    moved.ensure()
    assert "ip saddr 172.18.16.0/20" in lab.host.ruleset()
    assert moved.publications == {published(8080)}
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"):
        assert tcp_probe(lab.outside, HOST, 8080)[0] == "web"


def test_foreign_table_with_our_name_is_replaced(lab: HostLab) -> None:
    before = lab.host.ruleset()
    lab.host.run("nft", f"delete table {lab.table.name}; add table {lab.table.name}")
    lab.table.ensure()
    assert lab.host.ruleset() == before


def test_a_removed_table_leaves_nothing(lab: HostLab) -> None:
    lab.table.change(add=[published(8080)])
    for _ in range(2):
        delete_table(lab.socket, lab.table.name)
    assert lab.host.ruleset() == ""


def test_rules_match_those_compiled_by_nft(lab: HostLab) -> None:
    lab.table.links = replace(LINKS, is_router=False)
    lab.table.ensure()
    lab.table.change(add=[published(8080), published(53, address="0.0.0.0", target_port=5353, transport="udp")])
    lab.table.change(add=[published(20000, target_port=5432, private=True)])
    lab.table.set_nodes([IPv4Address(HOST)])
    lab.table.set_task_ports([PrivatePort(HOST, endpoints.Transport.TCP, 20000)], IPv4Address(HOST))
    lab.table.set_gateways([IPv4Address("172.20.0.1")])
    first, second = ([IPv4Address(address).packed] for address in TASKS)
    lab.table.set_task("link", {host_rules.INTERNAL_ONLY_SET: [interface(f"{LINKS.prefix}{0:07}")]})
    lab.table.set_task("local", {host_rules.LOCAL_ADDRESSES_SET: [IPv4Address("172.20.0.2").packed]})
    lab.table.set_task("first", {host_rules.BRIDGED: first})
    lab.table.set_task("second", {host_rules.BRIDGED: second, host_rules.LAN_ROUTED_SET: second})
    by_nft = lab.namespace("by_nft")
    by_nft.run("nft", "-f", "-", text=(TEXTS / "host.nft").read_text())
    assert lab.host.ruleset() == by_nft.ruleset()


@pytest.mark.parametrize("harm", ["flush ruleset", "delete element {table} published {{ 10.9.0.1 . tcp . 8080 }}"])
def test_externally_modified_table_is_restored(lab: HostLab, harm: str) -> None:
    lab.table.change(add=[published(8080)])
    before = lab.host.ruleset()
    lab.host.run("nft", harm.format(table=lab.table.name))
    lab.table.ensure()
    assert lab.host.ruleset() == before
    lab.host.run("nft", harm.format(table=lab.table.name))
    lab.table.change(remove=[published(8080)])
    lab.table.change(add=[published(8080)])
    assert lab.host.ruleset() == before


def test_an_old_copy_of_the_table_from_a_saved_ruleset_is_replaced(lab: HostLab) -> None:
    saved = lab.host.ruleset()
    lab.table.links = replace(LINKS, tunnel_ports=(4790,))
    lab.table.ensure()
    before = lab.host.ruleset()
    lab.host.run("nft", "-f", "-", text=f"flush ruleset\n{saved}")
    lab.table.ensure()
    assert lab.host.ruleset() == before != saved


def test_the_table_is_read_back_only_after_a_transaction(lab: HostLab, monkeypatch: pytest.MonkeyPatch) -> None:
    lab.table.change(add=[published(8080)])
    handles = lab.host.run("nft", "--handle", "list", "ruleset")
    lab.table.ensure()
    assert lab.host.run("nft", "--handle", "list", "ruleset") == handles
    sent, request = [], lab.socket.request
    monkeypatch.setattr(lab.socket, "request", lambda *args, **flags: sent.append(args[3]) or request(*args, **flags))
    lab.table.ensure()
    assert sent == ["read the nftables generation"]
