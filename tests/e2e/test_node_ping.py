"""`swarmpy node ping` and the failure detector, with real nodes."""

from __future__ import annotations

import json
import subprocess

import pytest

from scripts.cluster import Cluster
from scripts.cluster.network import Namespaces
from scripts.cluster.node import Node
from scripts.cluster.polling import until

pytestmark = pytest.mark.e2e


async def ping(cluster: Cluster, *args: str) -> tuple[int, dict[tuple[str, str], tuple[str, str]]]:
    """Return the exit status, and each pair's status and MTU."""
    done = await cluster.manager.cli("node", "ping", "--format", "json", *args, check=False)
    rows = map(json.loads, done.out.splitlines())
    return done.status, {(row["From"], row["To"]): (row["Status"], row["MTU"]) for row in rows}


def set_firewall(node: Node, rule: str) -> None:
    rules = (
        f"table inet test; delete table inet test; table inet test {{ chain input {{\n"
        f"type filter hook input priority 0\n{rule}\n}}\n}}"
    )
    subprocess.run([*node.location.nsenter, "nft", "-f", "-"], input=rules, text=True, check=True)


async def test_ping_tests_both_directions_without_root() -> None:
    async with Cluster(workers=1) as cluster:
        one, other = (node.name for node in cluster.nodes)
        assert await ping(cluster) == (0, dict.fromkeys([(one, other), (other, one)], ("ok", "65535")))
        for args, message in ((("nowhere",), "nowhere"), (("--mesh",), "this swarm has no mesh")):
            refused = await cluster.manager.cli("node", "ping", *args, check=False)
            assert (refused.status, message in refused.err) == (1, True)


@pytest.mark.needs("netns", "nftables", "nft")
async def test_firewall_and_mtu_faults_are_told_apart() -> None:
    async with Cluster(workers=2, network=Namespaces()) as cluster:
        a, b, c = cluster.nodes
        status, pairs = await ping(cluster)
        assert (status, len(pairs), set(pairs.values())) == (0, 6, {("ok", "1500")})

        async def is_logged(event: str) -> bool:
            return event in b.log()

        set_firewall(b, f"ip saddr {a.address} meta length > 1400 meta l4proto udp drop")
        # The kernel sends the first few rejections, and then one a second.
        set_firewall(c, f"ip saddr {b.address} tcp dport 20000-29999 reject\nip saddr {a.address} udp dport 29998 drop")
        await until(lambda: is_logged("peer_unreachable"))
        status, pairs = await ping(cluster)
        assert status == 1
        assert {pair: result for pair, result in pairs.items() if result[0] != "ok"} == {
            (a.name, b.name): ("mtu-black-hole", "1400"),
            (a.name, c.name): ("udp-blocked", "-"),
            (b.name, c.name): ("unreachable", "-"),
        }
        set_firewall(c, "")
        await until(lambda: is_logged("peer_reachable"))
        assert "peer_unreachable" not in a.log() + c.log()
