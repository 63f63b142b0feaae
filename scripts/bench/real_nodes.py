"""Endpoint propagation and leader failover in a cluster of real nodes, each with its own worker and data plane.

    python -m scripts.bench real_nodes [--nodes 50] [--rounds 5]

A service is scaled between one and two tasks while every node's DNS server is polled for `tasks.probe.swarm`. Each time
runs from the scale request until the last node answers with the new number of addresses. A global service runs
throughout, to show whether a failover restarts tasks. All nodes and the polling share this machine's CPUs.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from scripts.bench.cluster import process_spec
from scripts.bench.report import format_cell, median, print_table, report
from scripts.cluster import Cluster
from scripts.cluster.polling import until
from swarmpy.cli.resolve.dns_client import encode_query, parse_response, send_query
from swarmpy.client import Client
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import ModeKind, TaskState

MANAGERS: Final = 3
STARTING_AT_ONCE: Final = 4
POLL_INTERVAL_S: Final = 0.02
TIMEOUT_S: Final = 60.0
SETTLE_S: Final = 10.0
"""Longer than the heartbeat timeout, so that a node wrongly considered down would have lost its task."""


async def grow(cluster: Cluster, size: int) -> None:
    """Add workers a few at a time, because starting them all at once would starve the managers."""
    while len(cluster.nodes) < size:
        nodes = [cluster.new_node() for _ in range(min(STARTING_AT_ONCE, size - len(cluster.nodes)))]
        for node in nodes:
            node.start()
        await cluster.join(nodes)


async def propagate(client: Client, servers: Sequence[str], replicas: int) -> float:
    """Scale the probe service; return the seconds until every DNS server lists that many tasks."""
    query, started_s = encode_query("tasks.probe.swarm"), time.perf_counter()
    async with asyncio.timeout(TIMEOUT_S):
        await client.services.scale("probe", replicas, timeout_s=TIMEOUT_S)
        for server in servers:
            while len(parse_response(await send_query(query, server)).addresses) != replicas:  # noqa: ASYNC110  # DNS must be polled
                await asyncio.sleep(POLL_INTERVAL_S)
    return time.perf_counter() - started_s


async def running_tasks(client: Client, service_id: str) -> set[str]:
    tasks = await client.tasks.list()
    return {task.id for task in tasks if task.service_id == service_id and task.state is TaskState.RUNNING}


async def fail_over(cluster: Cluster, servers: Sequence[str]) -> float:
    """Kill the leader's manager process; return the seconds until a change made afterwards has reached all nodes."""
    leader = await cluster.leader()
    client = next(node for node in cluster.managers if node is not leader).client
    await propagate(client, servers, 2)
    leader.kill("manager")
    elapsed_s = await propagate(client, servers, 1)
    await asyncio.sleep(SETTLE_S)
    return elapsed_s


async def measure(size: int, rounds: int) -> None:
    async with Cluster(managers=MANAGERS) as cluster:
        await grow(cluster, size)
        client = cluster.client
        servers = [(await node.client.node.info()).dns_addr for node in cluster.nodes]
        agent_spec = replace(process_spec("agent", replicas=1), mode=ServiceMode(kind=ModeKind.GLOBAL))
        agent = (await client.services.create(agent_spec)).service

        async def all_agents() -> set[str] | None:
            tasks = await running_tasks(client, agent.id)
            return tasks if len(tasks) == size else None

        before = await until(all_agents, what="the global service runs on every node")
        await client.services.create(process_spec("probe", replicas=1))
        await propagate(client, servers, 1)
        added, removed = [], []
        for _ in range(rounds):
            added.append(await propagate(client, servers, 2))
            removed.append(await propagate(client, servers, 1))
        failovers = [await fail_over(cluster, servers) for _ in range(rounds)]
        restarted = len(before - await running_tasks(cluster.client, agent.id))
    results = {"task_added": added, "task_removed": removed, "task_removed_after_leader_kill": failovers}
    print_table(
        [f"until all {size} nodes know", "median s", "rounds"],
        [(name, median(times), " ".join(map(format_cell, times))) for name, times in results.items()],
    )
    for name, times in results.items():
        report(f"real_nodes_{name}", median(times), None, "s", nodes=size)
    report("real_nodes_tasks_restarted", restarted, None, "tasks", nodes=size)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    asyncio.run(measure(args.nodes, args.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
