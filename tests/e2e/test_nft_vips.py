"""VIPs with real packets: round-robin, rejection, reply translation, and backend changes under load."""

from __future__ import annotations

import contextlib
import random
import select
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.worker.machine.netfilter.table import delete_table
from swarmpy.worker.network.nft.dns_redirect import redirect_dns
from swarmpy.worker.network.nft.vip import Vip, VipPort
from swarmpy.worker.network.nft.vip_rules import TABLE
from swarmpy.worker.network.nft.vip_waits import VipWaitTable
from swarmpy.worker.network.nft.vips import VipTable
from tests.support.netlab import ping, tcp_probe, tcp_server, udp_probe, udp_server
from tests.support.nft_vips import CLIENT, VIP, VipLab, backend, vip

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]
BACKENDS = 3
TEXTS = Path(__file__).parent.parent / "testdata" / "nft"


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[VipLab]:
    with VipLab(tmp_path, backends=BACKENDS) as made:
        yield made


@pytest.fixture
def servers(lab: VipLab) -> Iterator[None]:
    """A server of its number at port 80 of each backend."""
    with contextlib.ExitStack() as stack:
        for number, space in enumerate(lab.backends):
            stack.enter_context(tcp_server(space, backend(number), 80, str(number)))
        yield


@pytest.mark.usefixtures("servers")
def test_backends_are_round_robin_and_see_the_client_address(lab: VipLab) -> None:
    lab.table.sync([vip(0, 1, 2)])
    met = Counter(tcp_probe(lab.client, VIP, 80) for _ in range(30))
    assert met == {(str(number), CLIENT): 10 for number in range(BACKENDS)}


@pytest.mark.usefixtures("servers")
def test_backend_change_affects_only_new_connections(lab: VipLab) -> None:
    lab.table.sync([vip(0)])
    with lab.client.socket() as kept:
        kept.connect((VIP, 80))
        lines = kept.makefile("rw")
        assert lines.readline().startswith("0 ")
        assert lab.table.sync([vip(1, 2)]) == {(IPv4Address(VIP), IPv4Address(backend(0)))}
        assert Counter(tcp_probe(lab.client, VIP, 80)[0] for _ in range(4)) == {"1": 2, "2": 2}
        print("still here", file=lines, flush=True)
        assert lines.readline() == "still here\n"


@pytest.mark.usefixtures("servers")
def test_a_port_with_its_own_backends_leaves_the_other_ports_alone(lab: VipLab) -> None:
    everyone = vip(0, 1, 2)

    def with_port(number: int) -> Vip:
        return Vip(everyone.address, everyone.backends, (VipPort(TargetPort(number), vip(0, 2).backends),))

    def servers_reached() -> Counter[str]:
        return Counter(tcp_probe(lab.client, VIP, 80)[0] for _ in range(6))

    lab.table.sync([with_port(80)])
    rules = lab.client.ruleset()
    lab.table.ensure()
    assert lab.client.ruleset() == rules
    assert servers_reached() == {"0": 3, "2": 3}
    assert lab.table.sync([with_port(81)]) == frozenset()
    assert servers_reached() == {"0": 2, "1": 2, "2": 2}
    lab.table.sync([])
    assert "dport" not in lab.client.ruleset()


def test_an_address_without_backends_refuses_at_once(lab: VipLab) -> None:
    lab.table.sync([vip()])
    with pytest.raises(ConnectionRefusedError):
        tcp_probe(lab.client, VIP, 80)
    with lab.client.socket(socket.SOCK_DGRAM) as sock:
        sock.connect((VIP, 53))
        with pytest.raises(PermissionError):  # so the system says that a packet of one's own was refused
            sock.send(b"hello")
        with pytest.raises(ConnectionRefusedError):
            sock.recv(1)
    with pytest.raises(PermissionError):
        ping(lab.client, VIP)


@pytest.mark.usefixtures("servers")
def test_a_connection_outlives_the_last_backend_and_the_vip(lab: VipLab) -> None:
    lab.table.sync([vip(0)])
    with lab.client.socket() as kept:
        kept.connect((VIP, 80))
        lines = kept.makefile("rw")
        assert lines.readline().startswith("0 ")
        for vips in ([vip()], []):
            lab.table.sync(vips)
            for word in ("still\n", "here\n"):
                print(word, file=lines, end="", flush=True)
                assert lines.readline() == word


@pytest.mark.usefixtures("servers")
def test_service_without_backends_refuses_and_recovers(lab: VipLab) -> None:
    for numbers in ((0, 1), (), (2,), ()):
        lab.table.sync([vip(*numbers)])
        met = Counter[str]()
        with contextlib.suppress(ConnectionRefusedError):
            met.update(tcp_probe(lab.client, VIP, 80)[0] for _ in range(2 * len(numbers) or 1))
        assert met == {str(number): 2 for number in numbers}
    lab.table.sync([])
    assert "vip-" not in lab.client.ruleset()


def update(lab: VipLab, waits: VipWaitTable, *numbers: int, is_updating: bool = True) -> None:
    changed = replace(vip(*numbers), updating_service="web" if is_updating else "")
    waits.change([changed], (), lambda address: lab.table.vips.get(address, ()))
    lab.table.change([changed])


@contextlib.contextmanager
def connecting(lab: VipLab) -> Iterator[socket.socket]:
    """Yield a socket whose first SYN to the VIP has been neither accepted nor refused."""
    with lab.client.socket() as sock:
        sock.setblocking(False)
        sock.connect_ex((VIP, 80))
        assert select.select([], [sock], [], 0.1) == ([], [], [])
        sock.settimeout(60)
        yield sock


def test_a_connection_waits_for_a_backend_and_then_for_its_listener(lab: VipLab) -> None:
    waits = VipWaitTable(lab.socket, "proxy")
    update(lab, waits, 0, is_updating=False)
    update(lab, waits)
    with connecting(lab) as without_backend:
        update(lab, waits, 1)
        with connecting(lab) as without_listener, tcp_server(lab.backends[1], backend(1), 80, "new"):
            assert without_backend.recv(100) == without_listener.recv(100) == f"new {CLIENT}\n".encode()


def test_a_waiting_connection_leaves_the_backend_that_refused_it(lab: VipLab) -> None:
    waits = VipWaitTable(lab.socket, "proxy")
    update(lab, waits, 0, is_updating=False)
    update(lab, waits, 1)
    with tcp_server(lab.backends[2], backend(2), 80, "rolled-back"), connecting(lab) as sock:
        update(lab, waits, 2)
        assert sock.recv(100).startswith(b"rolled-back ")


def test_a_waiting_connection_is_refused_when_the_update_ends(lab: VipLab) -> None:
    waits = VipWaitTable(lab.socket, "proxy")
    update(lab, waits)
    with connecting(lab) as sock:
        update(lab, waits, is_updating=False)
        with pytest.raises(ConnectionRefusedError):
            sock.recv(1)
    assert "waits" not in lab.client.ruleset()


def test_the_kernel_ends_a_wait_and_it_can_be_renewed(lab: VipLab) -> None:
    waits = VipWaitTable(lab.socket, "proxy", timeout_s=0.2)
    update(lab, waits, 0, 1, is_updating=False)
    for remaining in ((1,), ()):
        update(lab, waits, *remaining)
        with lab.client.socket() as sock:
            sock.settimeout(60)
            with pytest.raises(ConnectionRefusedError):
                sock.connect((VIP, 80))


def test_a_wait_hides_no_other_error(lab: VipLab) -> None:
    waits = VipWaitTable(lab.socket, "proxy")
    lab.table.sync([vip(0), vip(address="10.0.1.3")])
    with lab.backends[0].socket() as listener, lab.client.socket() as opened:
        listener.bind((backend(0), 80))
        listener.listen()
        opened.connect((VIP, 80))
        update(lab, waits)
        with listener.accept()[0] as accepted:
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with pytest.raises(ConnectionResetError):
            opened.recv(1)
    for address in ("10.0.1.3", backend(1)):
        with pytest.raises(ConnectionRefusedError):
            tcp_probe(lab.client, address, 80)
    with lab.client.socket(socket.SOCK_DGRAM) as sock, pytest.raises(PermissionError):
        sock.sendto(b"hello", (VIP, 53))


def test_ping_is_answered(lab: VipLab) -> None:
    lab.table.sync([vip(0, 1, 2)])
    assert ping(lab.client, VIP) == VIP


def test_udp_replies_come_from_the_vip_and_flows_are_sticky(lab: VipLab) -> None:
    lab.table.sync([vip(0, 1)])
    with (
        udp_server(lab.backends[0], backend(0), 53, "0"),
        udp_server(lab.backends[1], backend(1), 53, "1"),
        lab.client.socket(socket.SOCK_DGRAM) as one,
        lab.client.socket(socket.SOCK_DGRAM) as other,
    ):
        first, second = udp_probe(one, VIP, 53), udp_probe(other, VIP, 53)
        assert {first, second} == {("0", CLIENT, VIP), ("1", CLIENT, VIP)}
        assert [udp_probe(one, VIP, 53) for _ in range(3)] == [first] * 3


def test_a_task_reaches_itself_by_the_vip(lab: VipLab) -> None:
    lab.table.sync([Vip(IPv4Address(VIP), (IPv4Address(CLIENT),))])
    with tcp_server(lab.client, "0.0.0.0", 80, "me"), udp_server(lab.client, CLIENT, 53, "me"):
        assert tcp_probe(lab.client, VIP, 80) == ("me", CLIENT)
        with lab.client.socket(socket.SOCK_DGRAM) as sock:
            assert udp_probe(sock, VIP, 53) == ("me", CLIENT, VIP)


@pytest.mark.usefixtures("servers")
def test_no_connection_is_lost_while_backends_change(lab: VipLab) -> None:
    """Clients connect without pause while the number and order of backends change; all of them live."""
    lab.table.sync([vip(0, 1, 2)])
    stop = threading.Event()
    met: Counter[str] = Counter()
    failed: list[Exception] = []

    def connect() -> None:
        while not stop.is_set():
            try:
                met[tcp_probe(lab.client, VIP, 80)[0]] += 1
            except (OSError, ValueError) as error:
                failed.append(error)

    threads = [threading.Thread(target=connect) for _ in range(3)]
    for thread in threads:
        thread.start()
    draw = random.Random(7)
    try:
        for _ in range(2000):
            lab.table.sync([vip(*draw.sample(range(BACKENDS), draw.randint(1, BACKENDS)))])
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert failed == []
    assert set(met) == {"0", "1", "2"}


def test_existing_vips_are_adopted(lab: VipLab) -> None:
    vips = [vip(0, 1, 2), vip(1, address="10.0.1.3"), vip(address="10.0.1.4")]
    lab.table.sync(vips)
    before = lab.client.ruleset()
    after = VipTable(lab.socket, rng=random.Random(1))
    after.ensure()
    assert after.vips == lab.table.vips
    assert after.sync(vips) == frozenset()
    assert lab.client.ruleset() == before
    after.sync([vip(2), vip(address="10.0.1.3")])
    again = VipTable(lab.socket, rng=random.Random(1))
    again.ensure()
    assert again.vips == after.vips
    assert again.vips == {IPv4Address(VIP): [IPv4Address(backend(2))], IPv4Address("10.0.1.3"): []}


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(
    "harm", ['add table swarmpy { comment "another layout"; }', "delete element swarmpy backends { 10.0.1.2 . 0x0 }"]
)
def test_unrecognized_table_is_recreated(lab: VipLab, harm: str) -> None:
    lab.table.sync([vip(0, 1)])
    if "layout" in harm:
        lab.client.run("nft", "delete table swarmpy")
    lab.client.run("nft", harm)
    after = VipTable(lab.socket, rng=random.Random(1))
    after.ensure()
    after.sync([vip(0, 1)])
    assert {tcp_probe(lab.client, VIP, 80)[0] for _ in range(4)} == {"0", "1"}


def test_dns_can_be_redirected_to_another_port(lab: VipLab) -> None:
    """So that the task can have port 53 to itself."""
    for port in (5353, 34953):
        redirect_dns(lab.socket, IPv4Address("127.0.0.11"), port)
    with (
        tcp_server(lab.client, "127.0.0.11", 34953, "names"),
        udp_server(lab.client, "127.0.0.11", 34953, "names"),
        tcp_server(lab.client, "0.0.0.0", 53, "own"),
        lab.client.socket(socket.SOCK_DGRAM) as sock,
    ):
        assert tcp_probe(lab.client, "127.0.0.11", 53)[0] == "names"
        assert tcp_probe(lab.client, "127.0.0.1", 53)[0] == tcp_probe(lab.client, CLIENT, 53)[0] == "own"
        assert udp_probe(sock, "127.0.0.11", 53)[::2] == ("names", "127.0.0.11")


def test_a_removed_table_leaves_nothing(lab: VipLab) -> None:
    lab.table.sync([vip(0, 1), vip(address="10.0.1.3")])
    for _ in range(2):
        delete_table(lab.socket, TABLE)
    assert lab.client.ruleset() == ""


def test_rules_match_those_compiled_by_nft(lab: VipLab) -> None:
    lab.table.sync([vip(0), vip(address="10.0.1.3")])
    by_nft = lab.namespace("by_nft")
    by_nft.run("nft", "-f", "-", text=(TEXTS / "vips.nft").read_text())
    # The type of a backend's number is one of nft's own, without a number that others could name.
    ours, theirs = (space.ruleset().partition("\tchain ") for space in (lab.client, by_nft))
    assert ours[2] == theirs[2] != ""
    assert "10.0.1.2 . 0x00000000 : 10.0.1.100" in ours[0]


def test_invalid_vips_are_rejected(lab: VipLab) -> None:
    for wrong in ([vip(0), vip(1)], [Vip(IPv4Address(VIP), (IPv4Address(VIP),))]):
        with pytest.raises(SwarmError, match="is duplicated or is its own backend") as refused:
            lab.table.sync(wrong)
        assert refused.value.code == Code.INVALID_ARGUMENT
    assert lab.table.vips == {}
