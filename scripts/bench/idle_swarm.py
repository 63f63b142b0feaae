"""An idle worker node's packets and CPU time in a small swarm and in a large one, which run at the same time.

    python -m scripts.bench idle_swarm [--nodes 5 20] [--seconds 60] [--mesh] [--service]

Each figure is the median of a swarm's workers, and counts all of a node's processes, and packets in both directions.
With `--service`, a global service publishes a port, and gets no requests. Needs root, and about five minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import statistics
import sys
from pathlib import Path

from scripts.bench.idle import cpu_s, environment, reaped_children_cpu_s
from scripts.bench.real_nodes import grow
from scripts.bench.report import print_table, report
from scripts.cluster import Cluster, Namespaces, Node
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.worker.network.peers.faults import TEST_INTERVAL_S


def read_counters(node: Node) -> tuple[float, float]:
    """Return a node's packets and its CPU time in seconds so far."""
    worker = node.pid("worker")
    fields = Path(f"/proc/{worker}/net/dev").read_text().partition("eth0:")[2].split()
    return int(fields[1]) + int(fields[9]), cpu_s(node.processes()) + reaped_children_cpu_s(worker)


async def sample(swarms: list[list[Node]], seconds: float) -> None:
    """Print the figures of two swarms' workers."""
    before = {node: read_counters(node) for workers in swarms for node in workers}
    await asyncio.sleep(seconds)
    after = {node: read_counters(node) for node in before}

    def rate(workers: list[Node], counter: int) -> float:
        return statistics.median(after[node][counter] - before[node][counter] for node in workers) / seconds

    small, large = ((len(workers) + 1, rate(workers, 0), 100 * rate(workers, 1)) for workers in swarms)
    print_table(["nodes", "packets a second", "% of a core"], [small, large])
    report("idle_swarm_packets", large[1] / small[1], None, "times", small=small[0], large=large[0])
    report("idle_swarm_cpu", large[2] / small[2], None, "times", small=small[0], large=large[0])


async def measure(args: argparse.Namespace) -> None:
    spec = ClusterSpec(mesh=MeshSpec() if args.mesh else None)
    async with contextlib.AsyncExitStack() as stack:
        swarms = []
        for size in args.nodes:
            cluster = await stack.enter_async_context(Cluster(spec=spec, network=Namespaces(), environ=environment()))
            await grow(cluster, size)
            if args.service:
                create = ("service", "create", "--name=web", "--mode=global", "--publish=8080:80", "--process")
                await cluster.manager.cli(*create, "--", "sh", "-c", "exec busybox httpd -f -p $PORT")
            swarms.append(cluster.workers)
        await asyncio.sleep(max(args.nodes) * TEST_INTERVAL_S)  # a new node tests the MTU of each path
        await sample(swarms, args.seconds)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs=2, default=(5, 20))
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--mesh", action="store_true")
    parser.add_argument("--service", action="store_true")
    args = parser.parse_args()
    if os.geteuid() != 0:
        print("skipped: needs root")
        return 0
    asyncio.run(measure(args))
    return 0


if __name__ == "__main__":
    sys.exit(main())
