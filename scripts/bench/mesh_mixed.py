"""Paths that lose data between converted and unconverted nodes, while a swarm moves to the mesh and afterwards.

    python -m scripts.bench mesh_mixed

Four nodes filter reverse paths strictly, and their iptables drop all input but the documented ports. A task that
ignores SIGTERM holds the conversion at the third node, so that the second is on the mesh and the others are not. Every
path must then carry all sizes in both directions. Afterwards the ports that only a swarm without a mesh needs are
closed, and every path must still work, with no marker readable.

If the kernel has IPsec, there is also an encrypted network, whose marker must never be readable. Needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
from typing import Final

from scripts.bench.report import print_table, report
from scripts.cluster import Namespaces, Node
from swarmpy.model.networking.mesh import MeshPhase
from swarmpy.worker.network.esp.support import encryption_unsupported_reason
from tests.support.marked_traffic import capturing, find_paths, lost_sizes, run_on, start_paths
from tests.support.swarm import Swarm

ALWAYS_OPEN: Final = (
    "-i lo",
    "-m conntrack --ctstate ESTABLISHED,RELATED",
    "-p tcp -m multiport --dports 80,2377,2378,8080:8101",
    "-p udp -m multiport --dports 4788,8080:8101",
)
OPEN_WITHOUT_MESH: Final = (
    "-p esp",
    "-p tcp --dport 20000:29999",
    "-p udp -m multiport --dports 4789,4790,20000:29999",
)
TIMEOUT_S: Final = 240.0


def change_firewall(node: Node, action: str, rules: tuple[str, ...]) -> None:
    for rule in rules:
        run_on(node, "iptables", action, "INPUT", *rule.split(), "-j", "ACCEPT")


async def lost_between(swarm: Swarm, hosts: Namespaces, entry: Node, worker: Node) -> int:
    """Return how many paths from `entry` to `worker` lose data."""
    lost = await asyncio.to_thread(lost_sizes, await find_paths(swarm, hosts, entry, worker))
    print(f"{entry.name} to {worker.name}: lost {lost}")
    return len(lost)


async def measure() -> bool:
    hosts = Namespaces()
    async with Swarm(4, network=hosts) as swarm:
        manager, converted, held, unconverted = swarm.nodes
        for node in swarm.nodes:
            run_on(node, "sysctl", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.default.rp_filter=1")
            change_firewall(node, "--append", ALWAYS_OPEN + OPEN_WITHOUT_MESH)
            run_on(node, "iptables", "--policy", "INPUT", "DROP")
        is_encrypted = not encryption_unsupported_reason()
        await start_paths(swarm, hosts, encrypted=is_encrypted)
        flags = (
            "--constraint",
            f"node.hostname=={held.name}",
            "--stop-signal",
            "SIGCONT",
            "--stop-grace-period",
            "10m",
        )
        await manager.cli("service", "create", "--process", "--name", "hold", *flags, "sleep", "3600")
        (hold,) = await swarm.running("hold", 1)

        async def is_held() -> bool:
            return not await swarm.live("hold") and (await swarm.client.nodes.get(converted.name)).is_on_mesh

        async def is_converted() -> bool:
            return (await swarm.client.cluster.get()).cluster.mesh_status.phase is MeshPhase.ACTIVE

        with capturing(hosts, swarm.root / "capture") as during:
            await manager.cli("swarm", "update", "--mesh", "--force", "--detach", "--yes")
            await swarm.until(is_held, what="the conversion is held", deadline_s=TIMEOUT_S)
            pairs = ((manager, converted), (converted, unconverted), (manager, unconverted), (unconverted, converted))
            lost_during = sum([await lost_between(swarm, hosts, *pair) for pair in pairs])
            os.kill(hold.status.pid, signal.SIGKILL)
            await swarm.until(is_converted, what="the conversion ends", deadline_s=TIMEOUT_S)

        async def is_untranslated() -> bool:
            return all("chain translate" not in run_on(node, "nft", "list", "chains") for node in swarm.nodes)

        await swarm.until(is_untranslated, what="no node translates addresses")
        for node in swarm.nodes:
            change_firewall(node, "--delete", OPEN_WITHOUT_MESH)
        with capturing(hosts, swarm.root / "capture") as after:
            lost_after = await lost_between(swarm, hosts, manager, converted)
    print("readable during the conversion:", ", ".join(sorted(during.markers)))
    secrets = sum(count for path, count in during.markers.items() if "encrypted" in path)
    rows = [("during", lost_during, secrets if is_encrypted else None), ("after", lost_after, after.markers.total())]
    print_table(("phase", "failing paths", "forbidden markers"), rows)
    report("mesh_mixed", lost_during + lost_after, None, "failing paths", markers=secrets + after.markers.total())
    return not (lost_during or lost_after or secrets or after.markers)


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    return 0 if asyncio.run(measure()) else 1


if __name__ == "__main__":
    sys.exit(main())
