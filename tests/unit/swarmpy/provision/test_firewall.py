"""The commands that are printed for each kind of firewall."""

from __future__ import annotations

import pytest

from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.firewall import PortRule
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.provision.firewall import commands, management_problems, needed_rules

RULES = (PortRule("tcp", 2377, 2378), PortRule("esp", source="10.0.0.2"))


@pytest.mark.parametrize(
    ("firewall", "expected"),
    [
        ("", []),
        ("ufw", ["ufw allow 2377:2378/tcp", "ufw allow proto esp from 10.0.0.2 to any"]),
        (
            "firewalld",
            [
                "firewall-cmd --permanent --add-port=2377-2378/tcp",
                "firewall-cmd --permanent '--add-rich-rule=rule family=ipv4 source address=10.0.0.2 protocol value=esp "
                "accept'",
                "firewall-cmd --reload",
            ],
        ),
        ("ip6tables", ["ip6tables -I INPUT -p tcp --dport 2377:2378 -j ACCEPT"]),
        (
            "nft:input:inet:f:$(in)",
            [
                "nft insert rule inet f '$(in)' 'tcp dport 2377-2378 accept'",
                "nft insert rule inet f '$(in)' 'ip saddr 10.0.0.2 meta l4proto esp accept'",
                "nft insert rule inet f '$(in)' 'iifname \"spmesh*\" accept'",
            ],
        ),
        ("nft:forward:ip:f:fw", [f"nft insert rule ip f fw '{way}ifname \"sp*\" accept'" for way in "io"]),
    ],
)
def test_commands_have_the_syntax_of_their_firewall(firewall: str, expected: list[str]) -> None:
    assert [line for line in commands(firewall, RULES, with_devices=True) if not line.startswith("#")] == expected


def test_a_worker_on_a_mesh_needs_only_its_port_and_those_of_routes() -> None:
    rules = needed_rules(ClusterSpec(mesh=MeshSpec(port=5000)), control_port=0, peers=())
    assert [rule.ufw_arguments for rule in rules] == [("5000/udp",), ("80/tcp",), ("443/tcp",)]


def test_only_a_host_with_ufw_or_without_a_firewall_can_be_managed() -> None:
    assert not [*management_problems("ufw nft:forward:inet:f:fw", can_have_ufw=True)]
    assert "firewalld is in charge" in next(management_problems("firewalld", can_have_ufw=True))
    assert "install it first" in next(management_problems("", can_have_ufw=False))
