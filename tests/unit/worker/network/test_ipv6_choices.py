"""Which tasks get IPv6, and which ports are closed to them over it."""

from __future__ import annotations

import pytest

from swarmpy.model.networking.endpoints import EndpointsUpdate, HostPort, NodeAddress, TaskHostPorts
from swarmpy.model.networking.network import NetworkRow
from swarmpy.worker.network.view import NetworkView
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig, plan_rewiring, with_ipv6_choices

ROWS = {
    row.id: row
    for row in (
        NetworkRow(id="unset"),
        NetworkRow(id="on", ipv6=True),
        NetworkRow(id="off", ipv6=False),
        NetworkRow(id="internal", internal=True, ipv6=True),
        NetworkRow(id="lan", macvlan_mode="bridge", gateway="192.168.1.1"),
    )
}


def task_on(networks: str, *, node_lacks_ipv4: bool = False) -> TaskNetworkConfig:
    links = tuple(NetworkLink(row=ROWS[name], address="10.0.0.2", inner=name) for name in networks.split())
    wiring = TaskNetworkConfig(
        task_id="t", links=links, way_out="eth9", enclosed=networks == "internal", node_lacks_ipv4=node_lacks_ipv4
    )
    return with_ipv6_choices(wiring, ROWS)


@pytest.mark.parametrize(
    ("networks", "with_ipv4", "without_ipv4"),
    [
        ("", False, True),
        ("unset", False, True),
        ("on", True, True),
        ("off", False, False),
        ("off on", True, True),
        ("internal", False, False),
        ("internal unset", False, True),
        ("internal off", False, False),
        ("lan on", False, False),
    ],
)
def test_a_task_has_ipv6_if_a_network_with_egress_does(networks: str, with_ipv4: bool, without_ipv4: bool) -> None:
    assert task_on(networks).has_ipv6 is with_ipv4
    assert task_on(networks, node_lacks_ipv4=True).has_ipv6 is without_ipv4


def test_a_changed_setting_keeps_the_links_and_the_settings_of_unknown_networks() -> None:
    before = task_on("on off")
    assert with_ipv6_choices(before, {}) is before
    after = with_ipv6_choices(before, {"on": NetworkRow(id="on")})
    assert (after.links, after.ipv6_choices) == (before.links, {"off": False})


def test_a_running_task_keeps_the_default_of_its_start() -> None:
    assert plan_rewiring(task_on("unset", node_lacks_ipv4=True), task_on("unset off")).has_ipv6


def test_private_ports_follow_the_ipv6_addresses_of_their_node() -> None:
    view, ports = NetworkView("10.0.0.1"), TaskHostPorts("t", "n2", "10.0.0.2", (HostPort(target=80, port=20000),))
    view.apply(EndpointsUpdate(revision=1, complete=True, host_ports=(ports,), nodes=(NodeAddress("n2", "10.0.0.2"),)))
    view.pop_changes()
    view.apply(EndpointsUpdate(revision=2, nodes=(NodeAddress("n2", "10.0.0.2", ipv6_addresses=("2001:db8::2",)),)))
    assert view.pop_changes().private_ports
    assert {port.address for port in view.private_ports} == {"10.0.0.2", "2001:db8::2"}
