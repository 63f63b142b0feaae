"""Time for a manager to join a cluster with a long Raft log, and the effect on write latency.

    python -m scripts.bench join [--rounds 5] [--entries 100000]

The cluster has one manager, whose log has the given number of entries after its snapshot (config creations and
deletions). A round lasts from `swarm join` until the new manager votes and serves requests, while a client creates
small configs through the first manager. The new manager is demoted and removed before the next round.
"""

from __future__ import annotations

import argparse
import asyncio
import functools
import random
import shutil
import sys
import time
from dataclasses import dataclass
from typing import Final

import msgspec

from scripts.bench.machine import make_state_machine
from scripts.bench.managers import TIMEOUT_S, background_writer, config_creator, get_node_row, percentile, set_role
from scripts.bench.report import Row, format_cell, median, print_table, report
from scripts.bench.trio import make_sealer
from scripts.cluster import Cluster, until
from scripts.cluster.node import Node
from swarmpy.client import Client
from swarmpy.manager.raft.driver import RaftThread
from swarmpy.manager.raft.types import LogMetadata
from swarmpy.manager.store.limits import StoreLimits
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CONFIGS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.security import identity as identities
from swarmpy.util.ids import new_id

TARGET_S: Final = 3.0
WRITE_TARGET_MS: Final = 100.0
DOCKER_S: Final = 10.0
FIRST_MEMBER_ID: Final = 1
MAX_CONCURRENT_PAIRS: Final = 64
NO_SNAPSHOTS: Final = 10_000_000


@dataclass(frozen=True)
class RoundResult:
    """The seconds until the new manager votes, and the median latency, maximum latency and count of
    concurrent writes.
    """

    took_s: float
    write_ms: float
    longest_ms: float
    writes: int


async def extend_log(node: Node, entries: int) -> None:
    """Append entries, one per transaction, to the log of a stopped single manager."""
    identity, directory = identities.load(node.state_dir), node.state_dir / "manager" / "raft"
    assert identity is not None, "the node created the cluster"
    leading = asyncio.Event()

    metadata, machine = LogMetadata(identity.cluster_id, FIRST_MEMBER_ID), make_state_machine(lambda: store, leading)
    raft = RaftThread(directory, metadata, machine, sealer=make_sealer(directory))
    store = Store(raft, limits=StoreLimits(changes=1, entries_in_flight=MAX_CONCURRENT_PAIRS))
    await raft.start()
    try:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(store.run())
            await leading.wait()
            await create_and_delete_configs(store, entries // 2)
            running.cancel()
    finally:
        await raft.stop()


async def create_and_delete_configs(store: Store, count: int) -> None:
    rng = random.Random(1)
    numbers = iter(range(count))

    async def work() -> None:
        for number in numbers:
            config = Config(id=new_id(rng.randbytes), spec=ConfigSpec(name=f"past-{number}", data=b"x"))
            await store.update(functools.partial(_create, config=config))
            await store.update(functools.partial(_delete, config=config))

    async with asyncio.TaskGroup() as group:
        for _ in range(MAX_CONCURRENT_PAIRS):
            group.create_task(work())


def _create(tx: Transaction, config: Config) -> None:
    tx.create(CONFIGS, config)


def _delete(tx: Transaction, config: Config) -> None:
    tx.delete(CONFIGS, config.id)


async def join_once(cluster: Cluster, client: Client) -> RoundResult:
    """Join a new node as a manager, then remove it again."""
    node = cluster.new_node()
    node.start()
    await node.ready()
    token = (await cluster.join_tokens()).manager
    async with background_writer(config_creator(client)) as writer:
        before, started_s = len(writer.writes), time.perf_counter()
        await node.client.node.join(cluster.join_address, token, timeout_s=TIMEOUT_S)

        async def votes() -> bool:
            manager = (await get_node_row(client, node)).manager
            return manager is not None and not manager.learner

        await until(votes, what=f"{node.name} is a voter", deadline_s=TIMEOUT_S)
        took_s = time.perf_counter() - started_s
        await writer.write_more(20)
        times_ms = [took * 1000 for _, took in writer.writes[before:]]
    await set_role(client, node, NodeRole.WORKER)
    await remove_node(cluster, client, node)
    return RoundResult(took_s, median(times_ms), max(times_ms), len(times_ms))


async def remove_node(cluster: Cluster, client: Client, node: Node) -> None:
    """Stop and remove a node, so that the next one can reuse its name."""
    row = await get_node_row(client, node)
    await node.close()
    node.terminate()
    await asyncio.to_thread(node.wait_stopped)
    cluster.nodes.remove(node)
    shutil.rmtree(node.state_dir)
    await client.nodes.remove(row.id, force=True)


async def run_rounds(rounds: int, entries: int) -> tuple[list[RoundResult], int]:
    async with Cluster() as cluster:
        first = cluster.manager
        cluster_row = (await first.client.cluster.get()).cluster
        spec = msgspec.structs.replace(cluster_row.spec, snapshot_interval=NO_SNAPSHOTS)
        await first.client.cluster.update(cluster_row, spec)
        await first.close()
        first.terminate()
        await asyncio.to_thread(first.wait_stopped)
        await extend_log(first, entries)
        first.start()
        await first.ready()

        async def serves() -> bool:
            return (await get_node_row(first.client, first)).state is NodeState.READY

        await until(serves, what="the manager is back", deadline_s=TIMEOUT_S)
        consensus = await first.client.cluster.consensus()
        log_entries = consensus.last_index - consensus.first_index + 1
        return [await join_once(cluster, first.client) for _ in range(rounds)], log_entries


def measure(rounds: int, entries: int) -> None:
    found, log_entries = asyncio.run(run_rounds(rounds, entries))
    took, longest = [result.took_s for result in found], [result.longest_ms for result in found]
    rows: list[Row] = [
        ("join until voting and serving, s", median(took), " ".join(map(format_cell, took)), TARGET_S),
        ("max write latency during join, ms", max(longest), " ".join(map(format_cell, longest)), WRITE_TARGET_MS),
        ("median write latency during join, ms", median([r.write_ms for r in found]), "", None),
        ("Docker Swarm, 6,000 create/delete pairs in its log, s (recorded: 6-14)", DOCKER_S, "", None),
    ]
    print_table([f"{log_entries} entries in the log", "figure", "rounds", "target"], rows)
    report(
        "join", median(took), DOCKER_S, "s", entries=log_entries, longest_write_ms=round(percentile(longest, 100), 1)
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--entries", type=int, default=100_000)
    args = parser.parse_args()
    measure(args.rounds, args.entries)
    return 0


if __name__ == "__main__":
    sys.exit(main())
