"""A task's egress link, using real network namespaces."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from scripts.cluster import blocking_until
from swarmpy.errors import SwarmError
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link.links import NetworkLinkManager
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from tests.support.link_hosts import Host, Hosts, can_reach, connect, ip, send_datagram

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns")]


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with Hosts(tmp_path) as hosts:
        yield hosts.add()


def attach(host: Host, task: str) -> tuple[Path, str]:
    namespace = host.links.make_namespace(task)
    return namespace, str(host.call(NetworkLinkManager.join_gateway, task).address.ip)


def test_a_task_and_its_host_reach_each_other(host: Host) -> None:
    task, address = attach(host, "task1")
    assert can_reach(host.namespace, task, address)
    assert can_reach(task, host.namespace, host.links.gateway().address.ip)
    assert can_reach(task, host.namespace, "10.83.0.1"), "the default route leads to the host"


def test_tasks_reach_each_other_only_through_the_host(host: Host) -> None:
    one, _ = attach(host, "task1")
    other, address = attach(host, "task2")
    assert can_reach(one, other, address), "nothing filters here"
    host.run(lambda: Path("/proc/sys/net/ipv4/ip_forward").write_text("0"))
    assert not can_reach(one, other, address, timeout_s=0.3)


def test_host_uses_the_gateway_as_source_address(host: Host) -> None:
    task, address = attach(host, "task1")
    with (
        open_in(task, lambda: socket.create_server((address, 80))) as server,
        connect(host.namespace, address) as client,
    ):
        assert client.getsockname()[0] == str(host.links.gateway().address.ip)
        server.settimeout(5)
        server.accept()[0].close()


def test_loopback_traffic_reaches_the_task_when_translated(host: Host) -> None:
    task, address = attach(host, "task1")
    with (
        open_in(task, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as there,
        host.run(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as here,
    ):
        there.bind((address, 5000))
        here.bind(("127.0.0.1", 0))
        here.sendto(b"x", (address, 5000))  # without route_localnet: EINVAL


def test_packets_up_to_the_mtu_fit(host: Host) -> None:
    task, address = attach(host, "task1")
    assert len(send_datagram(host.namespace, task, address, 1472)) == 1472
    with pytest.raises(OSError, match="too long"):
        send_datagram(host.namespace, task, address, 1473)


def test_attach_and_detach_are_idempotent(host: Host) -> None:
    before = host.count()
    _, address = attach(host, "task1")
    with_one = host.count()
    assert attach(host, "task1")[1] == address
    assert host.count() == with_one == (before[0] + 2, 1, 1)
    again = host.restarted()
    assert attach(again, "task1")[1] == address, "a restarted worker knows"
    assert attach(again, "task2")[1] != address
    for task in ("task1", "task2", "task3"):
        again.links.remove_namespace(task)
    blocking_until(lambda: again.count() == (before[0] + 1, 0, 0), what="the links go with their namespaces")
    again.call(NetworkLinkManager.clear)
    assert again.count() == before
    again.links.close()


def test_recreated_namespace_gets_a_new_link(host: Host) -> None:
    task, _ = attach(host, "task1")
    # A socket keeps the old namespace, and the old link in it.
    with open_in(task, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)):
        host.links.remove_namespace("task1")
        task, address = attach(host, "task1")
        assert can_reach(host.namespace, task, address)


def test_sysctls_apply_only_to_the_task(host: Host) -> None:
    setting = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
    open_in(host.namespace, lambda: setting.write_text("1024"))
    task = host.links.make_namespace("task1")
    assert open_in(task, setting.read_text) == "0\n"
    assert open_in(host.namespace, setting.read_text) == "1024\n"


def test_two_nodes_on_one_host_have_different_subnets(host: Host, tmp_path: Path) -> None:
    with Hosts(tmp_path / "more") as hosts:
        others = [hosts.node(host.namespace, host.place.data_address) for _ in range(3)]
        subnets = [h.call(NetworkLinkManager.gateway).subnet for h in (host, *others)]
        assert not any(a.overlaps(b) for a in subnets for b in subnets if a is not b)


def test_nodes_starting_together_choose_different_subnets(host: Host, tmp_path: Path) -> None:
    with Hosts(tmp_path / "more") as hosts:
        nodes = [hosts.node(host.namespace, host.place.data_address) for _ in range(6)]
        # Sixteen candidates for six nodes: some look at the same one first.
        for node in nodes:
            node.links._egress._pools = (IPv4Network("172.18.0.0/16"),)
        with ThreadPoolExecutor(len(nodes)) as threads:
            subnets = [
                gateway.subnet for gateway in threads.map(lambda node: node.call(NetworkLinkManager.gateway), nodes)
            ]
    assert len(set(subnets)) == len(nodes)


def test_subnet_in_use_is_kept_despite_a_conflict(host: Host) -> None:
    _, address = attach(host, "task1")
    ip(host.namespace.name, f"route add {host.links.gateway().subnet} via 10.83.0.9 metric 5")
    again = host.restarted()
    assert attach(again, "task1")[1] == address
    again.links.close()


def test_subnet_is_stable_with_catch_all_vpn_routes(host: Host) -> None:
    everywhere = ("0.0.0.0/1", "128.0.0.0/1", "172.16.0.0/12", "192.168.0.0/16")
    ip(host.namespace.name, *(f"route add {network} via 10.83.0.9" for network in everywhere))
    assert host.call(NetworkLinkManager.connected_networks) == {IPv4Network("10.83.0.0/24")}
    pools = [IPv4Network("10.83.0.0/20"), IPv4Network("172.18.0.0/19")]
    assert host.call(NetworkLinkManager.free_subnet, [IPv4Network("172.18.0.0/20")], pools) == IPv4Network(
        "172.18.16.0/20"
    )
    subnet = host.call(NetworkLinkManager.gateway).subnet
    again = host.restarted()
    assert again.call(NetworkLinkManager.gateway).subnet == subnet
    again.links.close()


def test_unused_subnet_is_kept_until_it_conflicts(host: Host) -> None:
    subnet = host.call(NetworkLinkManager.gateway).subnet
    host.call(NetworkLinkManager.clear)
    again = host.restarted()
    assert again.call(NetworkLinkManager.gateway).subnet == subnet
    again.call(NetworkLinkManager.clear)
    ip(host.namespace.name, f"route add {subnet} via 10.83.0.9")
    third = again.restarted()
    assert not third.call(NetworkLinkManager.gateway).subnet.overlaps(subnet)
    third.links.close()


def test_missing_namespace_is_reported(host: Host) -> None:
    with pytest.raises(SwarmError, match=r"no network namespace is pinned at .*/nobody"):
        host.call(NetworkLinkManager.join_gateway, "nobody")
    with pytest.raises(SwarmError, match="no network namespace is pinned"):
        RtnetlinkSocket(host.place.namespace("nobody"))
    host.links.remove_namespace("nobody")
