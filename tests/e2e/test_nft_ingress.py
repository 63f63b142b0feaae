"""Ingress ports balanced by nftables, with real packets: a failed backend loses no connections."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from swarmpy.model.networking.endpoints import Transport
from swarmpy.worker.machine.netfilter.sock import open_socket
from swarmpy.worker.machine.netfilter.table_watch import watch_table_removals
from swarmpy.worker.network.kernel_ports import PublishedPortDnatRules
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.nft.conntrack import Conntrack
from swarmpy.worker.network.nft.host_rules import HostPortForward
from swarmpy.worker.network.nft.ingress import DnatTarget, IngressNftTable, IngressPort
from swarmpy.worker.network.nft.late_responses import GRACE_PERIOD_S
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from swarmpy.worker.network.port_publisher import DnatRoute
from swarmpy.worker.network.task_liveness import PortAddress as Port
from swarmpy.worker.network.udp_flows import QUICK_RESPONSE_WAIT_S
from tests.support.clock import FakeClock
from tests.support.netlab import tcp_probe, tcp_server, udp_probe, udp_server
from tests.support.nft_host import HOST, KEY, OUTSIDE, TASKS, HostLab

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]

WEB = IngressPort(IPv4Address(HOST), 8080)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[HostLab]:
    with HostLab(tmp_path) as made:
        yield made


def test_refused_connection_is_retried_on_the_next_task(lab: HostLab) -> None:
    table = IngressNftTable(lab.socket, "0123456789ab", IPv4Address(HOST))
    targets = [DnatTarget(IPv4Address(address), 80) for address in TASKS[:2]]
    table.sync({WEB: tuple(targets)})
    with tcp_server(lab.tasks[1], TASKS[1], 80, "1"):
        answers = [tcp_probe(space, HOST, 8080)[0] for space in (lab.outside, lab.outside, lab.host, lab.host)]
    assert answers == ["1"] * 4
    backends = {flow.backend for flow in Conntrack(lab.socket).flows("tcp", (targets[1].address, 80))}
    assert backends == {targets[1].address}
    assert not Conntrack(lab.socket).flows("tcp", (targets[0].address, 80))


def test_ruleset_can_be_listed_and_reloaded_with_nft(lab: HostLab) -> None:
    """`nft` fails for the whole machine over one rule that it does not understand, and so would a firewall at boot."""
    table = IngressNftTable(lab.socket, "0123456789ab", IPv4Address(HOST))
    to = (DnatTarget(IPv4Address(TASKS[0]), 80),)
    table.sync({WEB: to, replace(WEB, transport="udp"): to})
    lab.table.change(add=[HostPortForward("tcp", IPv4Address(HOST), 8081, IPv4Address(TASKS[0]), 80)])
    listed = lab.host.run("nft", "list", "ruleset")
    assert "ct original ip daddr" in listed
    lab.host.run("nft", "--check", "--file", "-", text=listed)


def test_unanswered_connection_is_retried_on_the_next_task(lab: HostLab, tmp_path: Path) -> None:
    place, legacy = NodeNetworkConfig(tmp_path, KEY, IPv4Address(HOST)), LegacyIptables([], tmp_path / "none")
    conntrack = Conntrack(lab.socket)
    leading = PublishedPortDnatRules(lab.socket, place, lab.table, conntrack, legacy, FakeClock().monotonic)
    port, lost, there = Port(HOST, 8080), Port(TASKS[0], 80), Port(TASKS[1], 80)
    lab.tasks[0].ip("link set eth0 down")
    leading.set_ports({port: (lost,)})
    with tcp_server(lab.tasks[1], TASKS[1], 80, "1"), ThreadPoolExecutor() as threads:
        waiting = threads.submit(tcp_probe, lab.outside, HOST, 8080)
        while not conntrack.flows("tcp", (IPv4Address(TASKS[0]), 80)):
            assert not waiting.done()
        leading.set_ports({port: (there,)})
        way = DnatRoute(port, lost, "t1")
        assert leading.routes_in_use([way]) == {way}
        assert leading.routes_in_use([way]) == frozenset()
        assert waiting.result()[0] == "1"
    leading.remove()


@pytest.fixture
def leading(lab: HostLab, tmp_path: Path) -> Iterator[Led]:
    clock = FakeClock()
    place, legacy = NodeNetworkConfig(tmp_path, KEY, IPv4Address(HOST)), LegacyIptables([], tmp_path / "none")
    lab.table.change(
        add=[
            HostPortForward("udp", IPv4Address(HOST), port.port, IPv4Address(address), 80)
            for port, address in zip(CONTAINERS, TASKS, strict=True)
        ]
    )
    made = Led(
        PublishedPortDnatRules(lab.socket, place, lab.table, Conntrack(lab.socket), legacy, clock.monotonic), clock
    )
    yield made
    made.kernel_ports.remove()


@dataclass(frozen=True)
class Led:
    """Ports that the kernel leads, at a time that the test says."""

    kernel_ports: PublishedPortDnatRules
    clock: FakeClock


ECHO = Port(HOST, 8053, Transport.UDP)
CONTAINERS = tuple(Port(HOST, port, Transport.UDP) for port in (20001, 20002))


@pytest.mark.parametrize("who", ["outside", "host"])
@pytest.mark.parametrize("where", ["container", "process", "another machine"])
async def test_udp_client_loses_no_reply_when_its_task_drains(lab: HostLab, leading: Led, who: str, where: str) -> None:
    """What it has asked is answered by the old task, from the port that was asked; what it asks then, by the next."""
    space, listens, at = {
        "container": (lab.tasks[0], (TASKS[0], 80), CONTAINERS[0]),
        "process": (lab.host, (HOST, 20000), Port(HOST, 20000, Transport.UDP)),
        "another machine": (lab.outside, (OUTSIDE, 20000), Port(OUTSIDE, 20000, Transport.UDP)),
    }[where]
    leading.kernel_ports.set_ports({ECHO: (at,)})
    with (
        space.socket(socket.SOCK_DGRAM) as old,
        udp_server(lab.tasks[1], TASKS[1], 80, "next"),
        {"outside": lab.outside, "host": lab.host}[who].socket(socket.SOCK_DGRAM) as client,
    ):
        old.bind(listens)
        client.connect(ECHO[:2])
        client.send(b"question")
        _, seen = old.recvfrom(100)
        leading.kernel_ports.set_ports({ECHO: (CONTAINERS[1],)})
        way = DnatRoute(ECHO, at, "t1")
        assert leading.kernel_ports.routes_in_use([way]) == {way}
        old.sendto(b"answer", seen)
        assert client.recv(100) == b"answer"
        assert udp_probe(client, *ECHO[:2])[0] == "next"
        assert leading.kernel_ports.routes_in_use([way]) == {way}, "it has answered nobody yet"
        await leading.clock.advance(GRACE_PERIOD_S)
        assert leading.kernel_ports.routes_in_use([way]) == frozenset()


@pytest.mark.parametrize("who", ["outside", "host"])
@pytest.mark.parametrize("where", ["container", "process"])
async def test_udp_client_of_two_ports_gets_both_replies_during_drain(
    lab: HostLab, leading: Led, who: str, where: str
) -> None:
    space, listens, at = {
        "container": (lab.tasks[0], (TASKS[0], 80), CONTAINERS[0]),
        "process": (lab.host, (HOST, 20000), Port(HOST, 20000, Transport.UDP)),
    }[where]
    ports = [ECHO, ECHO._replace(port=8054)]
    leading.kernel_ports.set_ports(dict.fromkeys(ports, (at,)))
    with (
        space.socket(socket.SOCK_DGRAM) as task,
        {"outside": lab.outside, "host": lab.host}[who].socket(socket.SOCK_DGRAM) as client,
    ):
        task.bind(listens)
        for port in ports:
            client.sendto(str(port.port).encode(), port[:2])
        questions = [task.recvfrom(100) for _ in ports]
        leading.kernel_ports.set_ports({})
        ways = [DnatRoute(port, at, "t1") for port in ports]
        assert leading.kernel_ports.routes_in_use(ways) == set(ways)
        for question, seen in questions:
            task.sendto(question, seen)
        answers = {client.recvfrom(100) for _ in ports}
    assert answers == {(str(port.port).encode(), port[:2]) for port in ports}


async def test_udp_task_without_pending_replies_drains_quickly(lab: HostLab, leading: Led) -> None:
    leading.kernel_ports.set_ports({ECHO: (CONTAINERS[0],)})
    with udp_server(lab.tasks[0], TASKS[0], 80), lab.outside.socket(socket.SOCK_DGRAM) as client:
        assert udp_probe(client, *ECHO[:2])[1:] == (OUTSIDE, HOST)
        leading.kernel_ports.set_ports({})
        way = DnatRoute(ECHO, CONTAINERS[0], "t1")
        assert leading.kernel_ports.routes_in_use([way]) == {way}, "he may have asked once more"
        await leading.clock.advance(QUICK_RESPONSE_WAIT_S)
        assert leading.kernel_ports.routes_in_use([way]) == frozenset()
        assert not Conntrack(lab.socket).flows("udp", (IPv4Address(TASKS[0]), 80))


@pytest.mark.parametrize("address", [HOST, "0.0.0.0"])
def test_udp_flow_moves_from_the_load_balancer_to_the_kernel(lab: HostLab, leading: Led, address: str) -> None:
    """Also if the balancer has still to answer him."""
    port = Port(address, 8053, Transport.UDP)
    with (
        lab.host.socket(socket.SOCK_DGRAM) as balancer,
        udp_server(lab.tasks[0], TASKS[0], 80, "task"),
        lab.outside.socket(socket.SOCK_DGRAM) as client,
    ):
        balancer.bind(port[:2])
        client.connect(ECHO[:2])
        client.send(b"question")
        _, seen = balancer.recvfrom(100)
        lab.host.call(lambda: leading.kernel_ports.set_ports({port: (CONTAINERS[0],)}))
        balancer.sendto(b"answer", seen)
        assert client.recv(100) == b"answer"
        assert udp_probe(client, *ECHO[:2]) == ("task", OUTSIDE, HOST)


async def test_firewall_reload_is_detected(lab: HostLab) -> None:
    removed = asyncio.Event()
    with watch_table_removals(removed.set, lambda: lab.host.call(open_socket)):
        lab.host.run("nft", "flush", "ruleset")
        await removed.wait()
