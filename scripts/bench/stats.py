"""The cost of cluster stats: the leader's CPU and memory, and the CPU of a worker with many tasks.

    python -m scripts.bench stats [--workers 300] [--tasks 10000] [--services 1000] [--seconds 30] [--only PART]

`leader`: a real manager, and workers simulated in one other process (`scripts.bench.fleet`) with real sessions and
samplers. Every task has usage and traffic; the result is the increase over heartbeats alone.
`history`: an hour of samples is fed to the leader's history class, in this process.
`worker`: the real reader samples 1,000 sleeping processes. All times are CPU times.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import math
import os
import statistics
import subprocess
import sys
import time
import tracemalloc
from pathlib import Path
from typing import Final

from scripts.bench.processes import stop_on_exit
from scripts.bench.report import report
from scripts.bench.scale import CALL_TIMEOUT_S, LONG_TIMEOUT_S, resident_mb, simulated_workers, spread_spec
from scripts.bench.simulated_usage import TASK_CORES
from scripts.cluster import Cluster, until
from swarmpy.client import Client
from swarmpy.manager.stats.cluster_stats import NODE_HISTORY_BYTES, SERVICE_HISTORY_BYTES
from swarmpy.manager.stats.history import UsageHistory
from swarmpy.model.reports.stats import HISTORY_S, Usage
from swarmpy.model.reports.stats_report import MIN_PERIOD_S, round_period_s
from swarmpy.worker.session.stats.sampler import MAX_CPU_SHARE
from swarmpy.worker.session.stats.tasks import SampledTask, TaskUsageReader

TARGET_PERCENT: Final = 5.0
CREATE_BATCH_SIZE: Final = 50
WORKER_TASKS: Final = 1000
POLL_INTERVAL_S: Final = 2.0  # that of `swarmpy top`


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def cpu_percent(pid: int, seconds: float, watcher: Client | None = None) -> float:
    """Return a process's share of one core. With `watcher`, poll all stats meanwhile, as `swarmpy top` does."""
    before_s, started_s = cpu_s(pid), time.monotonic()
    while time.monotonic() - started_s < seconds:
        if watcher is not None:
            await watcher.stats.nodes()
            await watcher.stats.services()
        await asyncio.sleep(POLL_INTERVAL_S)
    return 100 * (cpu_s(pid) - before_s) / (time.monotonic() - started_s)


async def measure_leader(workers: int, tasks: int, services: int, seconds: float) -> None:
    replicas = tasks // services
    async with Cluster() as cluster, simulated_workers() as fleet:
        client, pid = cluster.client, cluster[0].manager_pid()
        token = await client.cluster.join_tokens()
        await fleet.run_command("join", workers, token.tokens.worker, token.addr)
        await fleet.run_command("connected")
        heartbeats = await cpu_percent(pid, seconds / 2)
        specs = [spread_spec(f"service{number}", replicas) for number in range(services)]
        for start in range(0, services, CREATE_BATCH_SIZE):
            batch = specs[start : start + CREATE_BATCH_SIZE]
            await asyncio.gather(*(client.services.create(spec, timeout_s=CALL_TIMEOUT_S) for spec in batch))
        await fleet.run_command("started", replicas * services)

        async def all_running() -> bool:
            return sum(stats.running_tasks for stats in await client.stats.nodes()) == replicas * services

        await until(all_running, what="all tasks are RUNNING", deadline_s=LONG_TIMEOUT_S)
        before_mb = resident_mb(pid)
        await fleet.run_command("report-stats")
        await asyncio.sleep(4 * MIN_PERIOD_S)  # until every worker has learned the period for a cluster of this size
        reporting, watched = await cpu_percent(pid, seconds), await cpu_percent(pid, seconds / 2, client)
        cores = sum(stats.usage.cpu_cores or 0 for stats in await client.stats.services())
        if not math.isclose(cores, replicas * services * TASK_CORES, rel_tol=1e-3):
            raise RuntimeError(f"the leader sums {cores} cores, but {replicas * services * TASK_CORES} were reported")
        growth_mb = resident_mb(pid) - before_mb
    print(
        f"leader, % of a core: {heartbeats:.1f} for heartbeats alone, {reporting:.1f} with tasks and their stats, "
        f"{watched:.1f} with `top` too"
    )
    print(f"leader's resident memory: {before_mb:.0f} MB, and {growth_mb:.0f} MB more with reports")
    report("stats_leader_cpu", reporting - heartbeats, None, "%", total=round(reporting, 2), target=TARGET_PERCENT)


def measure_history(workers: int, services: int) -> None:
    sample = (Usage(**dict.fromkeys(Usage.__struct_fields__, 1.5)), False)
    total_mb = 0.0
    for kind, count, limit in (("services", services, SERVICE_HISTORY_BYTES), ("nodes", workers, NODE_HISTORY_BYTES)):
        samples = {f"{number:025}": sample for number in range(count)}
        tracemalloc.start()
        history = UsageHistory(limit)
        for now_s in range(0, int(HISTORY_S), int(MIN_PERIOD_S)):
            history.add(now_s, samples)
        size_mb = tracemalloc.get_traced_memory()[0] / 1e6
        tracemalloc.stop()
        points = history.points(next(iter(samples)), after_s=-1, unix_offset_s=0)
        print(f"an hour of {count} {kind}: {size_mb:.1f} MB, {len(points)} points each")
        total_mb += size_mb
    report("stats_history", total_mb, None, "MB")


def measure_worker() -> None:
    with contextlib.ExitStack() as stack:
        tasks = []
        for number in range(WORKER_TASKS):
            process = subprocess.Popen(["sleep", "600"], start_new_session=True)
            stack.enter_context(stop_on_exit(process))
            tasks.append(SampledTask(str(number), process.pid, is_container=False, has_own_network=True))
        reader, costs = TaskUsageReader(lambda _: (), "/proc"), []
        for _ in range(7):
            started_s = time.thread_time()
            if len(reader.read(tasks)) != WORKER_TASKS:
                raise RuntimeError("some tasks were not measured")
            costs.append(time.thread_time() - started_s)
    cost_s = statistics.median(costs)
    period_s = round_period_s(cost_s / MAX_CPU_SHARE)
    print(f"worker with {WORKER_TASKS} tasks: {1000 * cost_s:.0f} ms for a sample, every {period_s:g} s")
    report("stats_worker_cpu", 100 * cost_s / period_s, None, "%", tasks=WORKER_TASKS)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=int, default=300)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--only", choices=("leader", "history", "worker"))
    given = parser.parse_args()
    if given.only in (None, "leader"):
        asyncio.run(measure_leader(given.workers, given.tasks, given.services, given.seconds))
    if given.only in (None, "history"):
        measure_history(given.workers, given.services)
    if given.only in (None, "worker"):
        measure_worker()
    return 0


if __name__ == "__main__":
    sys.exit(main())
