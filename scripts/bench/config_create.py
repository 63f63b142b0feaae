"""Throughput of small config writes with three local managers. Each write is durable on two of them.

    python -m scripts.bench config_create [--rounds 5] [--seconds 3] [--clients 1,8,64]

Each client has its own connection to the leader and creates configs sequentially with `swarmpy.client`. If Docker is
installed and this runs as root, Docker Swarm is then measured the same way.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Final

from scripts.bench import dockers
from scripts.bench.dockers import DockerApi, DockerSwarm
from scripts.bench.managers import DATA, ConfigCreator, config_creator, new_name, percentile, wait_for_managers
from scripts.bench.report import Row, median, print_table, report
from scripts.cluster import Cluster

MANAGERS: Final = 3
WARM_UP_S: Final = 1.0
TARGETS: Final = {1: "p50 <= 3 ms", 8: ">= 900/s", 64: ">= 1500/s"}
DOCKER_PER_S: Final = {1: 356.0, 8: 573.0}
DOCKER_P50_MS: Final = {1: 2.7, 8: 13.5}
CLOCK_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True)
class RoundResult:
    """One round's throughput, latencies, and CPU time per config for all managers and for the clients."""

    per_s: float
    p50_ms: float
    p99_ms: float
    cpu_ms: float
    client_cpu_ms: float


async def run_load(creates: Sequence[ConfigCreator], seconds: float, cpu_s: Callable[[], float]) -> RoundResult:
    """Run all clients for `seconds`."""
    took_s: list[float] = []
    end_s = time.perf_counter() + seconds

    async def work(create: ConfigCreator) -> None:
        while (started_s := time.perf_counter()) < end_s:
            await create(new_name())
            took_s.append(time.perf_counter() - started_s)

    before_s, own_s, started_s = cpu_s(), time.process_time(), time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for create in creates:
            group.create_task(work(create))
    count, elapsed_s = len(took_s), time.perf_counter() - started_s
    return RoundResult(
        count / elapsed_s,
        median(took_s) * 1000,
        percentile(took_s, 99) * 1000,
        (cpu_s() - before_s) / count * 1000,
        (time.process_time() - own_s) / count * 1000,
    )


def cpu_seconds(pids: Sequence[int]) -> float:
    """Return the total CPU time of the processes."""
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(f[11]) + int(f[12]) for f in stats) / CLOCK_TICKS_PER_S


async def run_rounds(
    clients: Sequence[int], rounds: int, seconds: float, creates: Sequence[ConfigCreator], cpu_s: Callable[[], float]
) -> dict[int, list[RoundResult]]:
    await run_load(creates[: min(clients)], WARM_UP_S, cpu_s)
    found: dict[int, list[RoundResult]] = {count: [] for count in clients}
    for _ in range(rounds):
        for count in clients:
            found[count].append(await run_load(creates[:count], seconds, cpu_s))
    return found


async def measure_swarmpy(clients: Sequence[int], rounds: int, seconds: float) -> dict[int, list[RoundResult]]:
    async with Cluster(managers=MANAGERS) as cluster, contextlib.AsyncExitStack() as stack:
        await wait_for_managers(cluster, cluster.client)
        leader = await cluster.leader()
        connected = [await stack.enter_async_context(leader.connect()) for _ in range(max(clients))]
        pids = [node.manager_pid() for node in cluster.managers]
        creates = [config_creator(client) for client in connected]
        return await run_rounds(clients, rounds, seconds, creates, lambda: cpu_seconds(pids))


async def measure_docker(clients: Sequence[int], rounds: int, seconds: float) -> dict[int, list[RoundResult]]:
    async with DockerSwarm(MANAGERS) as swarm:
        leader = await swarm.leader()
        apis = [DockerApi(leader.socket) for _ in range(max(clients))]
        pids = [daemon.pid for daemon in swarm.daemons]
        try:
            return await run_rounds(
                clients, rounds, seconds, [_docker_config_creator(api) for api in apis], lambda: cpu_seconds(pids)
            )
        finally:
            for api in apis:
                api.close()


def _docker_config_creator(api: DockerApi) -> ConfigCreator:
    return lambda name: api.create_config(name, DATA)


def medians(taken: Sequence[RoundResult]) -> tuple[float, ...]:
    return tuple(median([getattr(result, field.name) for result in taken]) for field in fields(RoundResult))


def measure(clients: Sequence[int], rounds: int, seconds: float) -> None:
    found = {"swarmpy": asyncio.run(measure_swarmpy(clients, rounds, seconds))}
    reason = dockers.docker_unavailable_reason()
    if reason is None:
        found["Docker Swarm"] = asyncio.run(measure_docker(clients, rounds, seconds))
    rows: list[Row] = [
        (system, count, *medians(by_clients[count]), TARGETS.get(count))
        for count in clients
        for system, by_clients in found.items()
    ]
    if reason is not None:
        rows += [
            ("Docker Swarm (recorded)", n, per_s, DOCKER_P50_MS[n], None, None, None, None)
            for n, per_s in DOCKER_PER_S.items()
        ]
    print_table(["what", "clients", "per s", "p50 ms", "p99 ms", "manager CPU ms", "client CPU ms", "target"], rows)
    for count in clients:
        per_s = median([result.per_s for result in found["swarmpy"][count]])
        p50_ms = median([result.p50_ms for result in found["swarmpy"][count]])
        theirs = found.get("Docker Swarm", {}).get(count)
        peer = median([result.per_s for result in theirs]) if theirs else DOCKER_PER_S.get(count)
        report(
            f"config_create_{count}", per_s, peer, "configs/s", p50_ms=round(p50_ms, 3), **dockers.peer_source(reason)
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--clients", default="1,8,64")
    args = parser.parse_args()
    measure([int(n) for n in args.clients.split(",")], args.rounds, args.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
