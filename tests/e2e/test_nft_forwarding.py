"""Forwarding of task traffic on hosts whose firewall drops by default, as Docker configures it."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from swarmpy.worker.network.nft.forwarding import ForwardChainRules
from swarmpy.worker.network.nft.host_rules import HostPortForward
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from tests.support.netlab import Namespace, tcp_server
from tests.support.nft_host import HOST, KEY, LINKS, OUTSIDE, TASKS, HostLab

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]
LEGACY = "iptables-legacy"
IPTABLES = "iptables-nft"
DOCKERS = """
table ip filter {
    chain DOCKER-USER { counter return; }
    chain DOCKER-FORWARD { iifname "docker0" accept; }
    chain FORWARD {
        type filter hook forward priority filter; policy drop;
        counter jump DOCKER-USER
        counter jump DOCKER-FORWARD
    }
}
"""
FIREWALLD = """
table inet firewalld {
    chain filter_FORWARD_POLICIES_pre { }
    chain filter_FORWARD_ZONES { reject with icmpx admin-prohibited; }
    chain filter_FORWARD {
        type filter hook forward priority filter + 10; policy accept;
        ct state { established, related } accept
        ct status dnat accept
        jump filter_FORWARD_ZONES
    }
}
"""
PORT = HostPortForward("tcp", IPv4Address(HOST), 8080, IPv4Address(TASKS[0]), 80)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[HostLab]:
    with HostLab(tmp_path) as made:
        made.table.change(add=[PORT])
        yield made


def forwarding(lab: HostLab) -> ForwardChainRules:
    return ForwardChainRules(lab.socket, KEY, LINKS.prefix, legacy=legacy_of(lab.host))


def legacy_of(space: Namespace) -> LegacyIptables:
    """Return the older tables of a namespace: the kernel shows them to a process that is in it."""
    names = space.path.with_name("ip_tables_names")
    names.write_text(space.run("cat", "/proc/net/ip_tables_names"))
    return LegacyIptables([["nsenter", f"--net={space.path}", LEGACY]], in_use=names)


def works(lab: HostLab) -> bool:
    """Tell whether packets pass to the task and from it."""
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"), tcp_server(lab.outside, OUTSIDE, 80, "out"):
        return lab.outside.can_reach(HOST, 8080) and lab.tasks[0].can_reach(OUTSIDE, 80)


def test_traffic_passes_dockers_drop_policy(lab: HostLab) -> None:
    lab.host.run("nft", "-f", "-", text=DOCKERS)
    before = lab.host.run("nft", "list", "table", "ip", "filter")
    assert not works(lab)
    ours = forwarding(lab)
    for _ in range(2):
        assert ours.ensure() == ()
        assert works(lab)
    comments = [rule.partition("comment ")[2] for rule in forward_rules(lab)]
    assert comments == ["", f'"swarmpy_{KEY}"', f'"swarmpy_{KEY}"', ""]
    for _ in range(2):
        ours.remove()
    lab.host.run("nft", "reset", "counters")
    assert not works(lab)
    assert lab.host.run("nft", "-s", "list", "table", "ip", "filter") == without_counters(before)


def without_counters(text: str) -> str:
    return text.replace(" packets 0 bytes 0", "")


def forward_rules(lab: HostLab) -> list[str]:
    lines = lab.host.run("nft", "list", "chain", "ip", "filter", "FORWARD").splitlines()
    return [line.strip() for line in lines if "counter" in line]


def test_traffic_passes_firewalld_unless_explicitly_blocked(lab: HostLab) -> None:
    lab.host.run("nft", "-f", "-", text=FIREWALLD)
    with tcp_server(lab.outside, OUTSIDE, 80, "out"):
        with pytest.raises(OSError, match="No route"):
            lab.tasks[0].can_reach(OUTSIDE, 80)
        assert forwarding(lab).ensure() == ()
        assert lab.tasks[0].can_reach(OUTSIDE, 80)
        lab.host.run("nft", "add rule inet firewalld filter_FORWARD_POLICIES_pre tcp dport 80 drop")
        assert not lab.tasks[0].can_reach(OUTSIDE, 80)


def test_docker_user_rules_still_apply(lab: HostLab) -> None:
    lab.host.run("nft", "-f", "-", text=DOCKERS)
    forwarding(lab).ensure()
    lab.host.run("nft", "insert rule ip filter DOCKER-USER meta l4proto tcp ct original proto-dst 8080 drop")
    with tcp_server(lab.tasks[0], TASKS[0], 80, "web"):
        assert not lab.outside.can_reach(HOST, 8080)


def test_rules_adapt_when_docker_starts_or_restarts_later(lab: HostLab) -> None:
    ours = forwarding(lab)
    assert ours.ensure() == ()
    assert "filter" not in lab.host.run("nft", "list", "tables").split()
    lab.host.run("nft", "-f", "-", text=DOCKERS)
    ours.ensure()
    assert works(lab)
    # It takes its rules away and puts them on top again ...
    lab.host.run("nft", "insert rule ip filter FORWARD counter jump DOCKER-USER")
    ours.ensure()
    assert works(lab)
    # ... or somebody flushes the chain.
    lab.host.run("nft", "flush chain ip filter FORWARD")
    assert not works(lab)
    ours.ensure()
    assert works(lab)


def test_missing_rule_is_restored(lab: HostLab) -> None:
    lab.host.run("nft", "-f", "-", text=DOCKERS)
    ours = forwarding(lab)
    ours.ensure()
    handles = lab.host.run("nft", "-a", "list", "chain", "ip", "filter", "FORWARD").splitlines()
    handle = next(line.rpartition(" ")[2] for line in handles if "oifname" in line)
    lab.host.run("nft", f"delete rule ip filter FORWARD handle {handle}")
    ours.ensure()
    assert len([line for line in forward_rules(lab) if "swarmpy" in line]) == 2


def test_other_dropping_chains_are_reported_but_not_changed(lab: HostLab) -> None:
    lab.host.run(
        "nft", "add table inet admin; add chain inet admin fw { type filter hook forward priority 5; policy drop; }"
    )
    before = lab.host.run("nft", "list", "table", "inet", "admin")
    (said,) = forwarding(lab).ensure()
    assert "chain fw of the nf_tables table inet admin drops" in said
    assert f'iifname "{LINKS.prefix}*" accept' in said
    assert lab.host.run("nft", "list", "table", "inet", "admin") == before
    for rule in said.partition("add to it: ")[2].split("; "):
        lab.host.run("nft", f"add rule inet admin fw {rule}")
    assert forwarding(lab).ensure() == ()


@pytest.mark.parametrize("last_rule", ["drop", "counter log reject"])
def test_chain_that_ends_by_dropping_everything_is_reported(lab: HostLab, last_rule: str) -> None:
    lab.host.run("nft", "add table inet admin; add chain inet admin fw { type filter hook forward priority 5; }")
    lab.host.run("nft", "add rule inet admin fw tcp dport 25 drop")
    assert forwarding(lab).ensure() == ()
    lab.host.run("nft", f"add rule inet admin fw {last_rule}")
    (message,) = forwarding(lab).ensure()
    for command, expected in (("add", (message,)), ("insert", ())):
        for rule in message.partition("insert at its top: ")[2].split("; "):
            lab.host.run("nft", f"{command} rule inet admin fw {rule.replace(LINKS.prefix, 'sp')}")
        assert forwarding(lab).ensure() == expected
    assert works(lab)


@pytest.mark.needs("iptables")
def test_rules_are_compatible_with_iptables(lab: HostLab) -> None:
    for words in ("-P FORWARD DROP", "-N DOCKER-USER", "-A FORWARD -j DOCKER-USER"):
        lab.host.run(IPTABLES, *words.split())
    before = lab.host.run(IPTABLES, "-S")
    forwarding(lab).ensure()
    assert works(lab)
    comment = f"-m comment --comment swarmpy_{KEY} -j ACCEPT"
    assert set(lab.host.run(IPTABLES, "-S").splitlines()) - set(before.splitlines()) == {
        f"-A FORWARD {way} {LINKS.prefix}+ {comment}" for way in ("-i", "-o")
    }
    # It writes them out, and in again in its own way.
    lab.host.run(f"{IPTABLES}-restore", text=lab.host.run(f"{IPTABLES}-save"))
    restored = lab.host.run(IPTABLES, "-S")
    forwarding(lab).ensure()
    assert lab.host.run(IPTABLES, "-S") == restored
    forwarding(lab).remove()
    assert lab.host.run(IPTABLES, "-S") == before


@pytest.mark.needs("iptables")
def test_traffic_passes_legacy_iptables(lab: HostLab) -> None:
    for words in ("-P FORWARD DROP", "-N DOCKER-USER", "-A DOCKER-USER -j RETURN", "-A FORWARD -j DOCKER-USER"):
        lab.host.run(LEGACY, *words.split())
    before = lab.host.run(LEGACY, "-S")
    assert not works(lab)
    ours = forwarding(lab)
    for _ in range(2):
        assert ours.ensure() == ()
        assert works(lab)
    after = lab.host.run(LEGACY, "-S", "FORWARD").splitlines()
    assert after[1] == "-A FORWARD -j DOCKER-USER"
    assert len(after) == 4
    for _ in range(2):
        ours.remove()
    assert lab.host.run(LEGACY, "-S") == before
