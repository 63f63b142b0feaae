"""Update and linearizable read throughput of a store replicated on three Raft members.

    python -m scripts.bench consensus_store [--objects 100000] [--rounds 5] [--readers 64]

The leader runs in this process and each follower in its own; logs are encrypted and synced as on a manager. Updates are
concurrent transactions of 200 objects. An in-process read is a read barrier and a row lookup. A gRPC read is
`client.configs.get` against a real cluster's leader, or against a follower.
"""

from __future__ import annotations

import argparse
import asyncio
import functools
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import msgspec

from scripts.bench.managers import config_creator, wait_for_managers
from scripts.bench.report import Row, format_cell, median, print_table, report
from scripts.bench.store import BATCH, CONCURRENT_WRITERS, make_tasks
from scripts.bench.trio import run_three_members
from scripts.cluster import Cluster
from scripts.cluster.node import Node
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.workload.task import Task

MANAGERS: Final = 3
UPDATES_TARGET, READS_TARGET, CALLS_TARGET = 30_000.0, 20_000.0, 2_000.0


async def fill(store: Store, count: int) -> list[list[str]]:
    """Create `count` tasks; return their ids in batches."""
    rows = list(make_tasks(count))
    batches = [rows[start : start + BATCH] for start in range(0, count, BATCH)]
    for batch in batches:

        def change(tx: Transaction, batch: list[Task] = batch) -> None:
            for row in batch:
                tx.create(TASKS, row)

        await store.update(change)
    return [[row.id for row in batch] for batch in batches]


async def updates_per_s(store: Store, batches: list[list[str]]) -> float:
    """Update every task once, in one transaction per batch. Return updates per second."""
    waiting = iter(batches)

    async def write() -> None:
        for ids in waiting:

            def change(tx: Transaction, ids: list[str] = ids) -> None:
                for row_id in ids:
                    task = tx.get(TASKS, row_id)
                    assert task is not None, "created before"
                    tx.update(TASKS, msgspec.structs.replace(task, message="changed", status_at=time.time()))

            await store.update(change)

    started_s = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for _ in range(CONCURRENT_WRITERS):
            group.create_task(write())
    return sum(map(len, batches)) / (time.perf_counter() - started_s)


async def reads_per_s(reads: Sequence[Callable[[], Awaitable[object]]], seconds: float) -> float:
    """Run each reader in a closed loop, and return the total reads per second."""
    end_s = time.perf_counter() + seconds
    count = 0

    async def work(read: Callable[[], Awaitable[object]]) -> None:
        nonlocal count
        while time.perf_counter() < end_s:
            await read()
            count += 1

    started_s = time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for read in reads:
            group.create_task(work(read))
    return count / (time.perf_counter() - started_s)


async def measure_in_process(
    objects: int, rounds: int, readers: int, seconds: float
) -> tuple[list[float], list[float]]:
    with tempfile.TemporaryDirectory(prefix="bench-trio-") as name:
        async with run_three_members(Path(name)) as (store, raft, _):
            batches = await fill(store, objects)
            row_id = batches[0][0]

            async def read() -> None:
                await raft.read_barrier()
                assert store.view().get(TASKS, row_id) is not None, "created before"

            updates, reads = [], []
            for _ in range(rounds):
                updates.append(await updates_per_s(store, batches))
                reads.append(await reads_per_s([read] * readers, seconds))
            return updates, reads


async def measure_over_grpc(rounds: int, readers: int, seconds: float) -> dict[str, list[float]]:
    rates: dict[str, list[float]] = {"the leader": [], "another manager": []}
    async with Cluster(managers=MANAGERS) as cluster:
        await wait_for_managers(cluster, cluster.client)
        await config_creator(cluster.client)("read")
        leader = await cluster.leader()
        other = next(node for node in cluster.managers if node is not leader)
        for _ in range(rounds):
            for who, node in zip(rates, (leader, other), strict=True):
                rates[who].append(await _calls_per_s(node, readers, seconds))
    return rates


async def _calls_per_s(node: Node, readers: int, seconds: float) -> float:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(node.connect()) for _ in range(readers)]
        return await reads_per_s([functools.partial(client.configs.get, "read") for client in clients], seconds)


def measure(objects: int, rounds: int, readers: int, seconds: float) -> None:
    updates, reads = asyncio.run(measure_in_process(objects, rounds, readers, seconds))
    calls = asyncio.run(measure_over_grpc(rounds, readers, seconds))
    rows: list[Row] = [
        ("object updates/s, in process", median(updates), " ".join(map(format_cell, updates)), UPDATES_TARGET),
        (f"reads/s, in process, {readers} readers", median(reads), " ".join(map(format_cell, reads)), READS_TARGET),
    ]
    rows += [
        (f"reads/s over gRPC from {who}, {readers} readers", median(r), " ".join(map(format_cell, r)), CALLS_TARGET)
        for who, r in calls.items()
    ]
    print_table(["what", "median", "rounds", "target"], rows)
    report("consensus_store_updates", median(updates), None, "objects/s")
    report("consensus_store_reads", median(reads), None, "reads/s", readers=readers)
    report("consensus_grpc_reads", median(calls["the leader"]), None, "reads/s", readers=readers)
    report("consensus_grpc_reads_elsewhere", median(calls["another manager"]), None, "reads/s", readers=readers)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--readers", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=2.0)
    args = parser.parse_args()
    measure(args.objects, args.rounds, args.readers, args.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
