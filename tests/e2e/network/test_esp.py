"""ESP encryption of overlay traffic in a real kernel, between two hosts connected by a tunnel."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

import pytest

from swarmpy.model.networking.network_keys import ROTATION_INTERVAL_S, KeyRing, rotate_if_due
from swarmpy.worker.network.esp.ipsec_manager import IpsecManager
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from tests.support.netlab import Namespace, NetworkLab, udp_probe, udp_server

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables", "ipsec")]

NETWORK: Final = "hidden"
PORT: Final = 4790
SAID: Final = b"hello"
UDP: Final = 17
ESP: Final = 50
SOON_S: Final = 0.5


class Host:
    """A host with a node on it, and a tunnel by hand that stands for an encrypted network."""

    def __init__(self, lab: NetworkLab, folder: Path, number: int) -> None:
        self.space: Namespace = lab.namespace(f"host{number}")
        self.address = IPv4Address(f"192.168.7.{number}")
        self.inner = f"10.5.0.{number}"
        self.place = NodeNetworkConfig(folder / f"node{number}", f"{number:012x}", self.address)
        self.place.encrypted.parent.mkdir(parents=True)
        self.protection = IpsecManager(self.place)

    def open(self, other: Host) -> None:
        """Have the wire and, behind the guards, the tunnel."""
        self.space.ip(f"address add {self.address}/24 dev wire")
        self.space.call(lambda: self.protection.guard(NETWORK))
        self.space.ip(
            f"link add tunnel type vxlan id 77 local {self.address} remote {other.address} dstport {PORT}",
            f"address add {self.inner}/24 dev tunnel",
            "link set tunnel mtu 1408 up",
        )

    def restart(self) -> None:
        """Go on as a worker does that was killed: first it knows neither keys nor nodes."""
        self.protection.close()
        self.protection = IpsecManager(self.place)
        self.protection.set_keys(())
        self.space.call(lambda: self.protection.guard(NETWORK))

    def rules(self) -> str:
        return self.space.run("ip", "xfrm", "state") + self.space.run("ip", "xfrm", "policy")


@contextmanager
def two_hosts(folder: Path) -> Iterator[tuple[Host, Host]]:
    with NetworkLab(folder) as lab:
        one, other = hosts = Host(lab, folder, 1), Host(lab, folder, 2)
        lab.wire(one.space, "wire", other.space, "wire")
        one.open(other)
        other.open(one)
        try:
            yield hosts
        finally:
            for host in hosts:
                host.protection.close()


@contextmanager
def listening(host: Host) -> Iterator[socket.socket]:
    """Hear every packet on the wire."""
    ip = 0x0800
    with host.space.call(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ip))) as sock:
        sock.bind(("wire", ip))
        sock.setblocking(False)
        yield sock


def heard(sock: socket.socket) -> set[tuple[int, bool]]:
    """Return the protocols that were heard since the last call, and whether what was said could be read."""
    found: set[tuple[int, bool]] = set()
    while True:
        try:
            packet = sock.recv(1 << 16)
        except BlockingIOError:
            return found
        found.add((packet[9], SAID in packet))


def answers(asker: Host, other: Host, *, timeout_s: float = 10.0) -> bool:
    with asker.space.socket(socket.SOCK_DGRAM) as sock:
        sock.settimeout(timeout_s)
        try:
            return udp_probe(sock, other.inner, 7)[0] == "echo"
        except TimeoutError:
            return False


def rings() -> Iterator[KeyRing]:
    """Yield one ring after the other."""
    rng, now_s = random.Random(1), 1e9
    ring: KeyRing = ()
    while True:
        ring = rotate_if_due(ring, now_s, rng.randbytes) or ring
        yield ring
        now_s += ROTATION_INTERVAL_S


def meet(hosts: tuple[Host, Host], ring: KeyRing) -> None:
    for host in hosts:
        host.protection.set_keys(ring)
        host.protection.set_peers(NETWORK, [each.address for each in hosts])


def test_traffic_is_never_sent_in_plaintext(tmp_path: Path) -> None:
    with two_hosts(tmp_path) as hosts, listening(hosts[1]) as wire, udp_server(hosts[1].space, "0.0.0.0", 7, "echo"):
        one, other = hosts
        assert not answers(one, other, timeout_s=SOON_S)
        assert not heard(wire), "there are no keys yet"
        meet(hosts, next(rings()))
        assert answers(one, other)
        assert heard(wire) == {(ESP, False)}
        one.space.run("ip", "xfrm", "state", "flush")
        assert not answers(one, other, timeout_s=SOON_S)
        assert heard(wire) <= {(ESP, False)}
        one.protection.repair()
        assert answers(one, other)
        # Somebody on the wire who has no key.
        one.space.run("ip", "xfrm", "policy", "flush")
        heard(wire)
        assert not answers(one, other, timeout_s=SOON_S)
        assert (UDP, True) in heard(wire), "it was sent, and not taken in"
        one.protection.repair()
        assert answers(one, other)
        for host in hosts:
            host.protection.forget([NETWORK])
            assert host.rules() == ""


def test_key_rotation_and_worker_kills_lose_no_packets(tmp_path: Path) -> None:
    with two_hosts(tmp_path) as hosts, udp_server(hosts[1].space, "0.0.0.0", 7, "echo"):
        one, other = hosts
        ring = rings()
        meet(hosts, next(ring))
        assert answers(one, other)
        counts, lost, done = [0], [], threading.Event()

        def talk() -> None:
            with one.space.socket(socket.SOCK_DGRAM) as sock:
                while not done.is_set():
                    try:
                        udp_probe(sock, other.inner, 7)
                    except TimeoutError:
                        lost.append(counts[0])
                    counts[0] += 1

        def more() -> None:
            wanted = counts[0] + 50
            while counts[0] < wanted and not lost:
                done.wait(0.01)

        thread = threading.Thread(target=talk)
        thread.start()
        try:
            for number in range(6):
                now = next(ring)
                for host in (one, other) if number % 2 else (other, one):
                    host.protection.set_keys(now)
                    more()
                one.restart()
                more()
                one.protection.set_keys(now)
                more()
                one.protection.set_peers(NETWORK, [other.address])
                more()
        finally:
            done.set()
            thread.join()
        assert lost == []
        assert one.rules().count("hmac(sha256)") == 6, "three keys, each way"
