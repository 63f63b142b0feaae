"""The checks of a host before an installation."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.provision import checks
from swarmpy.provision.archive import Manifest, ReleaseArchive
from swarmpy.util.addresses import Address, parse_address

ARCHIVES = [
    ReleaseArchive(Path(f"{name}.tar.gz"), Manifest("0.10.0", name, "2.34"), "0" * 64, 300_000_000)
    for name in ("aarch64", "x86_64")
]
DEBIAN = checks.HostFacts(1000, "Linux", "x86_64", 10**10, 10**10, "Debian", "2.36", has_systemd=True, has_apt=True)


@pytest.mark.parametrize(
    ("changes", "problems"),
    [
        ({"missing_packages": "containerd runc"}, []),
        ({"has_apt": False, "missing_packages": "haproxy"}, []),
        ({"has_apt": False, "missing_packages": "runc haproxy"}, ["install runc first"]),
        ({"architecture": "armv7l"}, ["no archive for its architecture, armv7l"]),
        ({"glibc": "2.9"}, ["has glibc 2.9, and the archive needs 2.34"]),
        ({"glibc": "", "has_systemd": False}, ["has no glibc", "does not run systemd"]),
        ({"free_state_bytes": 10**6}, ["/var/lib has 976.6KiB free"]),
    ],
)
def test_system_problems(changes, problems):
    found = list(checks.system_problems(replace(DEBIAN, **changes), ARCHIVES, "0.9.0"))
    assert len(found) == len(problems)
    assert all(part in text for part, text in zip(problems, found, strict=True)), found


@pytest.mark.parametrize(
    ("login", "route", "has_peer", "address"),
    [
        ("10.0.0.2", "203.0.113.2", False, "10.0.0.2"),
        ("203.0.113.2", "10.0.0.2", True, "10.0.0.2"),
        ("2001:db8::2", "10.0.0.2", False, "10.0.0.2"),
        ("2001:db8::2", "", False, "2001:db8::2"),
        ("127.0.0.1", "10.0.0.2", False, "10.0.0.2"),
        ("fe80::2%eth0", "$(x)", False, ""),
    ],
)
def test_node_address(login, route, has_peer, address):
    assert checks.node_address(replace(DEBIAN, login_address=login, route_address=route), has_peer=has_peer) == address


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"advertise": "10.0.0.2:2400", "listen": "0.0.0.0", "data_path": "eth0"}, ""),
        ({"advertise": "FD00:0::2"}, ""),
        ({"advertise": "eth0"}, ""),
        ({"advertise": "203.0.113.2"}, ""),  # the user has logged in to it
        ({"advertise": "203.0.113.3", "listen": "10.0.0.2"}, ""),
        ({"advertise": "10.0.0.3"}, "not one of its addresses: choose from eth0=10.0.0.2, eth0=fd00::2;"),
        ({"advertise": "eth1"}, "neither an interface nor a name"),
        ({"listen": "203.0.113.2"}, "--listen-addr 203.0.113.2 is not"),
        ({"data_path": "eth1"}, "--data-path-addr eth1 is not"),
    ],
)
def test_address_problems(options, problem):
    facts = replace(DEBIAN, addresses="eth0=10.0.0.2 eth0=fd00::2 eth0=fe80::2")
    addresses = checks.FirstAddresses(**{name: parse_address(text, name) for name, text in options.items()})
    found = list(checks.address_problems(facts, addresses, "203.0.113.2"))
    assert [problem in text for text in found] == [True] * bool(problem), found


@pytest.mark.parametrize("output", ["\n", "\x07", "\x1b[1mWelcome\n" * 100])
def test_any_startup_output_is_a_problem_and_is_quoted_safely(output):
    (problem,) = checks.login_problems(replace(DEBIAN, login_path="/bin:/usr/local/bin/", startup_output=output))
    assert (problem.isprintable(), len(problem) < 250) == (True, True)


def test_a_slow_login_is_not_taken_for_a_wrong_clock():
    assert list(checks.clock_problems(DEBIAN, 800.0, 1200.0)) == []
    assert "ahead of" in next(checks.clock_problems(DEBIAN, 800.0, 900.0))


def test_a_port_of_another_program_is_a_problem():
    (problem,) = checks.port_problems(replace(DEBIAN, listening_ports="22 2377 23780"), (2377, 2378), ())
    assert problem.startswith("port 2377/tcp is in use")


def test_a_member_that_does_not_respond_is_not_taken_for_a_new_host():
    stopped = replace(DEBIAN, is_installed=True, node_state="stopped")
    assert checks.unknown_membership(stopped) == ""
    assert "systemctl start swarmpyd" in checks.unknown_membership(replace(stopped, has_identity=True))
    assert "swarm unlock" in checks.unknown_membership(replace(stopped, node_id="n", node_state="locked"))


def test_incomplete_facts_are_an_error():
    with pytest.raises(SwarmError, match="nodes need Linux"):
        checks.parse_facts({"kernel": "Darwin"})


@pytest.mark.parametrize(
    ("address", "login_addresses", "nat_address"),
    [
        ("10.0.0.2", ["2001:db8::2", "203.0.113.2"], "203.0.113.2"),
        ("10.0.0.2", ["10.0.0.2"], ""),
        ("10.0.0.2", ["127.0.0.1"], ""),  # a forwarded port of a virtual machine
        ("10.0.0.2", ["100.64.0.2"], ""),  # a VPN
        ("10.0.0.2", ["198.51.100.2"], ""),  # its second interface
        ("10.0.0.2", [], ""),  # a jump host
        ("198.51.100.2", ["203.0.113.2"], ""),
        ("fd00::2", ["203.0.113.2"], ""),
    ],
)
def test_nat_address(address, login_addresses, nat_address):
    facts = replace(DEBIAN, addresses="eth0=10.0.0.2 eth1=198.51.100.2")
    assert checks.nat_address(facts, address, login_addresses) == nat_address


@pytest.mark.parametrize(
    ("changes", "first_problem", "later_problem"),
    [
        ({"missing_packages": "wireguard-tools", "local_subnets": "10.0.0.0/24", "udp_ports": "47880"}, "", ""),
        ({"supports_wireguard": False}, "neither WireGuard nor", "neither WireGuard nor"),
        ({"has_apt": False, "missing_packages": "tini wireguard-go"}, "install wireguard-go", "install wireguard-go"),
        ({"udp_ports": "53 4788"}, "--mesh-port", "4788/udp, is in use: stop"),
        ({"local_subnets": "10.253.4.0/24"}, "--mesh-range", "its network 10.253.4.0/24 overlaps"),
    ],
)
def test_mesh_problems(changes, first_problem, later_problem):
    facts, mesh = replace(DEBIAN, **{"supports_wireguard": True, **changes}), MeshSpec("10.253.0.0/20")
    for found, problem in (
        (list(checks.first_mesh_problems(facts, ClusterSpec(mesh=mesh))), first_problem),
        (list(checks.mesh_problems(facts, mesh)), later_problem),
    ):
        assert [problem in text for text in found] == [True] * bool(problem), found
    assert list(checks.first_mesh_problems(facts, ClusterSpec())) == []


def test_a_host_without_the_managers_address_family_is_not_sent_to_the_firewall():
    facts = replace(DEBIAN, addresses="eth0=2001:db8::2", probes="blocked blocked")
    (problem,) = checks.port_problems(facts, (), [Address("203.0.113.1", port) for port in (2377, 2378)])
    assert problem.startswith("it has no IPv4 route to the manager at 203.0.113.1:2377")


@pytest.mark.parametrize(("subnet", "is_explained"), [("172.31.0.0/20", False), ("10.1.0.0/24", True)])
def test_a_host_at_another_site_is_told_of_the_managers_private_address(subnet, is_explained):
    facts = replace(DEBIAN, peer_address="172.31.0.1", route_address="10.1.0.2", local_subnets=subnet, probes="blocked")
    *_, last = checks.port_problems(facts, (), [Address("172.31.0.1", 2377)])
    assert ("reconnect --advertise-addr" in last) == is_explained


def test_a_kernel_without_the_memory_cgroup_gets_its_boot_option():
    assert not list(checks.kernel_warnings(DEBIAN))
    assert "cgroup_enable=memory" in next(checks.kernel_warnings(replace(DEBIAN, has_memory_cgroup=False)))


@pytest.mark.parametrize(("manager", "is_explained"), [("203.0.113.1", True), ("172.31.0.1", False)])
def test_a_blocked_connection_through_nat_names_the_source_to_allow(manager, is_explained):
    facts = replace(DEBIAN, peer_address=manager, route_address="172.31.0.2", probes="blocked")
    *_, last = checks.port_problems(facts, (), [Address(manager, 2377)])
    assert ("public address as a source" in last) == is_explained
