"""False drops of peers on links that lose packets, while the CPUs are busy.

    python -m scripts.bench lossy_links [--minutes 5] [--mesh] [--burners 4] [--loss 2] [--nodes 3]

Each simulated host drops that percentage of the packets that it receives. A drop is a `peer_unreachable` in a node's
log. At the end one node is unplugged, to show that the others still notice. The exit status is 1 if a peer was dropped
before that. Needs root and nft.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from scripts.bench.idle import cpu_s
from scripts.bench.processes import require, stop_on_exit
from scripts.bench.report import print_table, report
from scripts.cluster import Cluster
from scripts.cluster.network import Namespaces
from scripts.cluster.node import Node, NodeLocation
from scripts.cluster.polling import until
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec


def lose_packets(location: NodeLocation, percent: float) -> None:
    """Have a host drop a random share of the packets that it receives, before conntrack sees them."""
    rules = f"""
        table inet lossy {{
            counter received {{}}
            counter lost {{}}
            chain prerouting {{
                type filter hook prerouting priority -500
                iifname eth0 counter name received
                iifname eth0 numgen random mod 10000 < {round(100 * percent)} counter name lost drop
            }}
        }}"""
    subprocess.run([*location.nsenter, "nft", "-f", "-"], input=rules, text=True, check=True)


def measured_loss_percent(locations: Sequence[NodeLocation]) -> float:
    packets = {"received": 0, "lost": 0}
    for location in locations:
        listed = subprocess.check_output([*location.nsenter, "nft", "-j", "list", "counters", "table", "inet", "lossy"])
        for counter in (item["counter"] for item in json.loads(listed)["nftables"] if "counter" in item):
            packets[counter["name"]] += counter["packets"]
    return 100 * packets["lost"] / packets["received"]


def burn_cpu() -> contextlib.AbstractContextManager[None]:
    return stop_on_exit(subprocess.Popen([sys.executable, "-c", "while True: pass"]))


def machine_ticks() -> tuple[int, int]:
    """Return the idle and the total time of all CPUs."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def drops(nodes: Sequence[Node]) -> list[str]:
    return [f"{node.name}: {line}" for node in nodes for line in node.log().splitlines() if "peer_unreachable" in line]


async def seconds_to_notice(network: Namespaces, nodes: Sequence[Node]) -> float:
    """Unplug the last node, and return how long it takes until each of the others has dropped it."""
    before = {node.name: len(drops([node])) for node in nodes[:-1]}
    network.unplug(len(nodes))
    started_s = time.perf_counter()

    async def is_dropped() -> bool:
        return all(len(drops([node])) > before[node.name] for node in nodes[:-1])

    await until(is_dropped, what="the unplugged node is dropped")
    return time.perf_counter() - started_s


async def measure(args: argparse.Namespace) -> int:
    """Print the results, and return the number of false drops."""
    network, spec = Namespaces(), ClusterSpec(mesh=MeshSpec() if args.mesh else None)
    async with Cluster(workers=args.nodes - 1, spec=spec, network=network) as cluster:
        nodes = cluster.nodes

        async def is_connected() -> bool:
            return not any(result.is_failure for result in await cluster.client.ping.nodes())

        await until(is_connected, what="all pairs work")
        earlier, workers = set(drops(nodes)), [node.pid("worker") for node in nodes]
        with contextlib.ExitStack() as burners:
            for node in nodes:
                lose_packets(node.location, args.loss)
            for _ in range(args.burners):
                burners.enter_context(burn_cpu())
            (idle, total), spent_s = machine_ticks(), cpu_s(workers)
            await asyncio.sleep(60 * args.minutes)
            (idle_after, total_after), spent_s = machine_ticks(), cpu_s(workers) - spent_s
            false_drops = [line for line in drops(nodes) if line not in earlier]
            loss = measured_loss_percent([node.location for node in nodes])
            noticed_s = await seconds_to_notice(network, nodes)
        network.plug_in(len(nodes))
    busy = 100 * (1 - (idle_after - idle) / (total_after - total))
    per_worker = 100 * spent_s / (60 * args.minutes) / len(nodes)
    for line in false_drops:
        print(line)
    print_table(
        ["minutes", "mesh", "drops", "loss %", "CPUs busy %", "worker % of a core", "real loss noticed after s"],
        [(args.minutes, "yes" if args.mesh else "no", len(false_drops), loss, busy, per_worker, noticed_s)],
    )
    details = {"minutes": args.minutes, "mesh": int(args.mesh), "loss_percent": loss, "cpu_busy_percent": busy}
    report("lossy_links", len(false_drops), None, "drops", **details)
    return len(false_drops)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--mesh", action="store_true")
    parser.add_argument("--burners", type=int, default=2 * len(os.sched_getaffinity(0)), help="processes that spin")
    parser.add_argument("--loss", type=float, default=2, help="percent, in each direction")
    parser.add_argument("--nodes", type=int, default=3)
    args = parser.parse_args()
    if args.minutes <= 0 or args.nodes < 2 or not 0 <= args.loss < 100:
        parser.error("--minutes must be positive, --nodes at least 2, and --loss from 0 to below 100")
    if os.geteuid() != 0:
        sys.exit("this benchmark needs root")
    require({"nft": "nftables", **({"wg": "wireguard-tools"} if args.mesh else {})})
    return 1 if asyncio.run(measure(args)) else 0


if __name__ == "__main__":
    sys.exit(main())
