"""The tasks' IPv6 in a real kernel: what they reach, what stays closed, and what the host keeps.

The node, a router and a neighbor share one link. The router's advertisements give the node its address and route.
"""

from __future__ import annotations

import random
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from ipaddress import IPv4Interface, IPv6Address
from pathlib import Path

import pytest
from msgspec.structs import replace

from scripts.cluster import blocking_until
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.network import NetworkRow
from swarmpy.util.clock import SystemClock
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.host_network import HostNetwork
from swarmpy.worker.network.link import ipv6, names
from swarmpy.worker.network.link.pool import SubnetConstraints
from swarmpy.worker.network.records import StoredNetwork
from swarmpy.worker.network.snapshot import NetworkSnapshot, PrivatePort
from swarmpy.worker.network.teardown import tear_down_networks
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig
from tests.e2e.network.test_host_network import REFUSED_S, on_host
from tests.support.link_hosts import Hosts, can_reach, connect, ip, is_readable, listening

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables", "ipv6", "sysctl")]

NODE, ROUTER, NEIGHBOR, OUTSIDE = "2001:db8:1::ff:fe00:1", "2001:db8:1::2", "2001:db8:1::3", "2001:db8:9::5"
ROUTER_ON_LINK = "fe80::2"


def advertise(namespace: Path, interface: str, prefix: str, mtu: int = 1500) -> None:
    """Send a router advertisement with a default route, a /64 for addresses, and an MTU."""
    header = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)
    addresses = struct.pack("!BBBBIII", 3, 4, 64, 0xC0, 3600, 3600, 0) + IPv6Address(prefix).packed

    def send() -> None:
        with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sock:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
            index = socket.if_nametoindex(interface)
            sock.bind((ROUTER_ON_LINK, 0, 0, index))
            sock.sendto(header + addresses + struct.pack("!BBHI", 5, 1, 0, mtu), ("ff02::1", 0, 0, index))

    open_in(namespace, send)


def run_in(namespace: Path, *command: str) -> str:
    return subprocess.run(
        ["nsenter", f"--net={namespace}", *command], capture_output=True, text=True, check=True
    ).stdout


def on_network(task_id: str, number: int, *, has_ipv6: bool | None = True, internal: bool = False) -> TaskNetworkConfig:
    """Return the configuration of a task that is alone on a network of its own."""
    row = NetworkRow(id=f"net{number}", subnet=f"10.200.{number}.0/24", local=True, internal=internal)
    return TaskNetworkConfig(
        task_id=task_id,
        links=(NetworkLink(row=row, address=f"10.200.{number}.2", inner="eth0"),),
        way_out="eth1",
        enclosed=internal,
        ipv6_choices={} if has_ipv6 is None else {row.id: has_ipv6},
    )


class Lab:
    def __init__(self, stack: ExitStack, directory: Path) -> None:
        hosts = stack.enter_context(Hosts(directory))
        self._stack = stack
        self.node, self.router, self.neighbor = hosts.add(), hosts.add(), hosts.add()
        for host in (self.node, self.router, self.neighbor):
            on_host(host, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=0", "net.ipv6.conf.eth0.accept_dad=0")
            on_host(host, "sysctl", "-qw", f"net.ipv6.conf.eth0.accept_ra={int(host is self.node)}")
        on_host(self.router, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
        ip(self.node.namespace.name, "link set eth0 down", "link set eth0 address 02:00:00:00:00:01 up")
        on_link = (f"address add {address}/64 dev eth0 nodad" for address in (ROUTER, ROUTER_ON_LINK))
        ip(self.router.namespace.name, *on_link, f"address add {OUTSIDE}/128 dev lo")
        ip(self.neighbor.namespace.name, f"address add {NEIGHBOR}/64 dev eth0 nodad")
        self.learn("2001:db8:1::")
        self.restart_worker()

    def learn(self, prefix: str, mtu: int = 1500) -> None:
        """Advertise a prefix until the node has an address in it."""

        def has_address() -> bool:
            advertise(self.router.namespace, "eth0", prefix, mtu)
            return prefix in on_host(self.node, "ip", "-6", "address", "show", "-tentative")

        blocking_until(has_address, what=f"the node has an address in {prefix}")

    def restart_worker(self, stored: StoredNetwork | None = None) -> None:
        arguments = (self.node.place, SystemClock(), random.Random(1), SubnetConstraints(), None)
        opening = partial(HostNetwork, *arguments, stored or StoredNetwork())
        self.machine = self._stack.enter_context(self.node.run(opening))

    def attach(self, wiring: TaskNetworkConfig, *private_ports: PrivatePort) -> Path:
        snapshot = NetworkSnapshot({}, (), frozenset(), frozenset(private_ports))
        self.node.run(partial(self.machine.attach, wiring, snapshot))
        return self.node.place.namespace(wiring.task_id)

    def reaches_outside(self, namespace: Path, *, timeout_s: float = 60.0) -> bool:
        return can_reach(namespace, self.router.namespace, OUTSIDE, timeout_s=timeout_s)

    def settings(self) -> set[str]:
        return set(on_host(self.node, "sysctl", "-a", "-r", r"^net\.ipv6\.conf\.(all|default|lo|eth0)\.").splitlines())


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with ExitStack() as stack:
        yield Lab(stack, tmp_path)


def address_of(task: Path) -> str:
    """Return a task's IPv6 address; empty if it has none."""
    words = run_in(task, "ip", "-6", "-brief", "address", "show", "scope", "global").split()
    return next((word.partition("/")[0] for word in words if word.endswith("/128")), "")


def receives(sender: Path, receiver: Path, address: str, port: int = 5000, *, source: str = "::") -> bool:
    """Return whether a datagram arrives. Unlike a connection, it needs no way back."""
    udp = partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM)
    with open_in(receiver, udp) as there, open_in(sender, udp) as here:
        there.bind(("::", port))
        here.bind((source, 0))
        here.sendto(b"?", (address, port))
        return is_readable(there, REFUSED_S)


def arrives(sender: Path, receiver: Path, address: str, port: int = 5000) -> None:
    blocking_until(lambda: receives(sender, receiver, address, port), what=f"a datagram reaches {address}")


def test_a_task_connects_out_with_the_nodes_address(lab: Lab) -> None:
    task = lab.attach(on_network("web", 1))
    with listening(lab.router.namespace, OUTSIDE) as server, connect(task, OUTSIDE):
        accepted, peer = server.accept()
        accepted.close()
    assert peer[0] == NODE


def test_without_the_option_the_host_is_unchanged(lab: Lab) -> None:
    before = lab.settings()
    tasks = [lab.attach(on_network("unset", 1, has_ipv6=None)), lab.attach(on_network("off", 2, has_ipv6=False))]
    lab.node.run(lab.machine.sync)
    assert lab.settings() == before
    assert {line.split()[1] for line in on_host(lab.node, "nft", "list", "tables").splitlines()} == {"ip"}
    assert [address_of(task) for task in tasks] == ["", ""]

    ipv4_rules = on_host(lab.node, "nft", "list", "ruleset", "ip")
    lab.attach(on_network("web", 3))
    assert on_host(lab.node, "nft", "list", "ruleset", "ip") == ipv4_rules


def test_the_host_keeps_following_router_advertisements(lab: Lab) -> None:
    before = lab.settings()
    task = lab.attach(on_network("web", 1))
    assert lab.settings() - before == {"net.ipv6.conf.all.forwarding = 2"}
    assert f"default via {ROUTER_ON_LINK} dev eth0 proto ra" in on_host(lab.node, "ip", "-6", "route")
    assert lab.reaches_outside(lab.node.namespace)

    on_host(lab.node, "ip", "-6", "route", "delete", "default")
    lab.learn("2001:db8:2::")
    ip(lab.router.namespace.name, "route add 2001:db8:2::/64 dev eth0")
    assert lab.reaches_outside(task)

    assert lab.node.run(partial(tear_down_networks, lab.node.place.state_dir, lab.node.place.key)) == []
    assert (lab.settings(), on_host(lab.node, "nft", "list", "tables")) == (before, "")
    assert lab.reaches_outside(lab.node.namespace)


def test_a_task_cannot_advertise_itself_as_the_hosts_router(lab: Lab) -> None:
    task = lab.attach(on_network("web", 1))
    run_in(task, "ip", "address", "add", f"{ROUTER_ON_LINK}/64", "dev", "eth1", "nodad")
    on_host(lab.node, "nft", "flush", "ruleset")  # the link's own settings must suffice
    advertise(task, "eth1", "2001:db8:bad::")
    lab.learn("2001:db8:2::")
    assert "2001:db8:bad" not in on_host(lab.node, "ip", "-6", "route")


def test_the_host_routes_for_its_neighbors_only_if_it_is_told_to(lab: Lab) -> None:
    lab.attach(on_network("web", 1))
    neighbor, router = lab.neighbor.namespace, lab.router.namespace
    ip(neighbor.name, f"route add default via {NODE}")
    on_host(lab.neighbor, "sysctl", "-qw", "net.ipv6.conf.eth0.accept_redirects=0")
    arrives(neighbor, lab.node.namespace, NODE)
    assert not receives(neighbor, router, OUTSIDE)
    assert "router" not in on_host(lab.neighbor, "ip", "-6", "neighbor", "show", NODE)

    on_host(lab.node, "sysctl", "-qw", "net.ipv6.conf.eth0.accept_ra=2", "net.ipv6.conf.all.forwarding=1")
    lab.node.run(lab.machine.sync)
    arrives(neighbor, router, OUTSIDE)
    lab.node.run(partial(tear_down_networks, lab.node.place.state_dir, lab.node.place.key))
    arrives(neighbor, router, OUTSIDE)


@pytest.mark.parametrize("is_router", [False, True])
def test_no_task_is_reachable_from_outside_or_from_another_network(lab: Lab, is_router: bool) -> None:
    if is_router:
        on_host(lab.node, "sysctl", "-qw", "net.ipv6.conf.eth0.accept_ra=2", "net.ipv6.conf.all.forwarding=1")
    web, other = lab.attach(on_network("web", 1)), lab.attach(on_network("other", 2))
    ip(lab.neighbor.namespace.name, f"route add default via {NODE}")
    arrives(lab.neighbor.namespace, lab.node.namespace, NODE)
    senders, address = (lab.neighbor.namespace, other), address_of(web)
    assert [receives(sender, web, address) for sender in senders] == [False, False]

    on_host(lab.node, "nft", "flush", "ruleset")
    for sender in senders:
        arrives(sender, web, address)  # so it was the table that stopped them
    lab.node.run(lab.machine.sync)
    assert [receives(sender, web, address, 5001) for sender in senders] == [False, False]
    assert lab.reaches_outside(web)


@pytest.mark.parametrize("node_lacks_ipv4", [False, True])
def test_internal_networks_stay_closed(lab: Lab, node_lacks_ipv4: bool) -> None:
    web = lab.attach(on_network("web", 1))
    inner = lab.attach(replace(on_network("inner", 2, internal=True), node_lacks_ipv4=node_lacks_ipv4))
    assert address_of(inner) == ""

    # A task with CAP_NET_ADMIN can configure its own end.
    mac = names.outer_mac(IPv4Interface(run_in(inner, "ip", "-4", "-brief", "address", "show", "eth1").split()[-1]).ip)
    run_in(inner, "sysctl", "-qw", "net.ipv6.conf.eth1.disable_ipv6=0")
    run_in(inner, "ip", "address", "add", f"{address_of(web)}/128", "dev", "eth1", "nodad")
    run_in(inner, "ip", "neighbor", "add", str(ipv6.GATEWAY), "lladdr", mac, "dev", "eth1")
    run_in(inner, "ip", "route", "add", "::/0", "via", str(ipv6.GATEWAY), "dev", "eth1")
    assert not receives(inner, lab.router.namespace, OUTSIDE)
    on_host(lab.node, "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=0")  # a line in many hosts' sysctl.conf
    assert not receives(inner, lab.router.namespace, OUTSIDE)
    assert not receives(inner, lab.node.namespace, NODE)


def test_what_is_closed_over_ipv4_is_closed_over_ipv6(lab: Lab) -> None:
    own = PrivatePort(str(lab.node.place.data_address), Transport.UDP, 20001)
    wiring, ports = on_network("web", 1), frozenset((own, PrivatePort(NEIGHBOR, Transport.UDP, 20002)))
    task = lab.attach(wiring, *ports)
    node, neighbor, router = lab.node.namespace, lab.neighbor.namespace, lab.router.namespace
    lab.restart_worker(StoredNetwork((wiring,), private_ports=ports))  # no manager has sent the ports again yet
    for receiver, address, port in ((node, NODE, 20002), (neighbor, NEIGHBOR, 20001), (router, OUTSIDE, 20002)):
        arrives(task, receiver, address, port)
    assert not receives(task, node, NODE, 20001)
    assert not receives(task, node, str(ipv6.GATEWAY), 20001)
    assert not receives(task, neighbor, NEIGHBOR, 20002)
    for port in (4789, 4790):
        assert not receives(task, neighbor, NEIGHBOR, port)
    assert not receives(task, router, ROUTER_ON_LINK)
    assert not receives(task, node, "::1")
    run_in(task, "ip", "address", "add", "2001:db8:1::99/128", "dev", "eth1", "nodad")
    assert not receives(task, node, NODE, source="2001:db8:1::99")
    run_in(task, "ip", "address", "delete", "2001:db8:1::99/128", "dev", "eth1")

    lab.node.run(partial(lab.machine.apply_changes, {}, (), None, frozenset()))
    arrives(task, neighbor, NEIGHBOR, 20002)


@pytest.mark.needs("iptables")
@pytest.mark.parametrize("program", ["ip6tables-nft", "ip6tables-legacy"])
def test_a_firewall_lets_tasks_out_and_still_guards_the_host(lab: Lab, program: str) -> None:
    for rule in ("-P FORWARD DROP", "-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", "-A INPUT -p udp -j DROP"):
        on_host(lab.node, program, *rule.split())
    task = lab.attach(on_network("web", 1))
    assert lab.reaches_outside(task)
    assert not receives(task, lab.node.namespace, NODE)
    on_host(lab.node, program, "-A", "DOCKER-USER", "-d", OUTSIDE, "-j", "DROP")
    assert not receives(task, lab.router.namespace, OUTSIDE)


def test_segments_fit_an_uplink_with_a_small_mtu(lab: Lab) -> None:
    lab.learn("2001:db8:2::", mtu=1300)
    ip(lab.router.namespace.name, "route add 2001:db8:2::/64 dev eth0")
    task = lab.attach(on_network("web", 1))
    with (
        listening(lab.router.namespace, OUTSIDE) as server,
        connect(task, OUTSIDE) as client,
        server.accept()[0] as peer,
    ):
        assert max(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) for sock in (client, peer)) <= 1300 - 60

    with open_in(task, partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM)) as sock:
        sock.sendto(bytes(1400), (OUTSIDE, 5000))
    blocking_until(lambda: "mtu 1300" in run_in(task, "ip", "route", "get", OUTSIDE), what="the task learns the MTU")


def test_ipv6_is_turned_on_and_off_in_a_running_task(lab: Lab) -> None:
    off, on = on_network("web", 1, has_ipv6=None), on_network("web", 1)
    task = lab.attach(off)
    lab.node.run(partial(lab.machine.repair_links, on))
    with (
        listening(lab.router.namespace, OUTSIDE) as server,
        connect(task, OUTSIDE) as client,
        server.accept()[0] as peer,
    ):
        lab.restart_worker()
        lab.node.run(partial(lab.machine.repair_links, on))
        peer.sendall(b"!")
        assert client.recv(1) == b"!"
    lab.node.run(partial(lab.machine.repair_links, off))
    assert address_of(task) == ""

    run_in(task, "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1")  # the container's own choice stands
    lab.node.run(partial(lab.machine.repair_links, on))
    assert address_of(task) == ""


@pytest.mark.parametrize(("node_lacks_ipv4", "first"), [(False, "203.0.113.5"), (True, OUTSIDE)])
def test_programs_try_ipv4_first_unless_the_node_has_none(
    lab: Lab, tmp_path: Path, node_lacks_ipv4: bool, first: str
) -> None:
    task = lab.attach(replace(on_network("web", 1), node_lacks_ipv4=node_lacks_ipv4))
    (tmp_path / "hosts").write_text(f"203.0.113.5 both.test\n{OUTSIDE} both.test\n")
    lookup = (
        f"""RESOLV_MULTI=on {sys.executable} -c 'import socket; print(socket.getaddrinfo("both.test", 80)[0][4][0])'"""
    )
    assert (
        run_in(task, "unshare", "--mount", "sh", "-c", f"mount -B {tmp_path}/hosts /etc/hosts && {lookup}")
        == f"{first}\n"
    )


def test_a_task_that_starts_before_the_uplink_is_up_gets_ipv6(lab: Lab) -> None:
    ip(lab.node.namespace.name, "link set eth0 down")
    task = lab.attach(on_network("web", 1))
    ip(lab.node.namespace.name, "link set eth0 up")
    lab.learn("2001:db8:1::")
    assert address_of(task)
    assert lab.reaches_outside(task)


def test_a_node_without_ipv6_still_connects_the_task(lab: Lab) -> None:
    on_host(lab.node, "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1")
    before = lab.settings()
    task = lab.attach(on_network("web", 1))
    assert (address_of(task), lab.settings(), lab.machine.problems) == ("", before, ())
    assert can_reach(task, lab.router.namespace, lab.router.place.data_address)
