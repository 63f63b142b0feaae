"""The cost of deploys as a stack grows, and the memory that a node keeps after large deploys and jobs.

    python -m scripts.bench large_deploys [--services 50 500] [--updates 3] [--job-tasks 1500] [--wait-s 600]

For each size, a new node deploys a stack of sleeping processes, updates every service several times, undoes an update
whose last service fails, and removes the stack. Each step is charged the manager's CPU time and the bytes that it
writes to files. The results are those of the last size divided by those of the first.

The manager's memory is read before the updates of the largest stack, and `--wait-s` after them. A worker's memory is
read before a job, and `--wait-s` after the job's removal. `--services` without a size, or `--job-tasks 0`, skips
that part.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Final

from scripts.bench.idle import cpu_s, environment, memory_mb
from scripts.bench.report import median, report
from scripts.cluster import Cluster, Namespaces, Node, until

TIMEOUT_S: Final = 1800.0
SETTLE_S: Final = 2.0


def stack_file(services: int, version: int, *, last_fails: bool = False) -> bytes:
    commands = [f"sleep {100_000 + version}"] * (services - last_fails) + ["false"] * last_fails
    deploy = {"update_config": {"monitor": "1s"}}
    specs = {f"s{number:04}": {"command": command, "deploy": deploy} for number, command in enumerate(commands)}
    return json.dumps({"x-swarmpy": {"runtime": "process"}, "services": specs}).encode()


def written_mb(pid: int) -> float:
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["wchar"]) / 1e6


def new_cluster() -> Cluster:
    return Cluster(network=Namespaces(), environ={**environment(), "SWARMPY_CONTAINERD": ""})


async def until_no_tasks(node: Node) -> None:
    tasks = node.state_dir / "tasks"
    await until(lambda: not any(tasks.iterdir()), what="the tasks are removed", deadline_s=TIMEOUT_S)


async def report_growth(node: Node, process: str, before_mb: float, wait_s: float) -> None:
    await asyncio.sleep(wait_s)
    growth_mib = (memory_mb(node.pid(process))[0] - before_mb) * 1e6 / 2**20
    report(f"large_deploys_{process}_growth", growth_mib, None, "MiB", before_mb=round(before_mb), wait_s=wait_s)


async def measure_stack(services: int, updates: int, wait_s: float | None) -> dict[tuple[str, str], list[float]]:
    """Return the costs of each step, by its name and the unit. With `wait_s`, also report the manager's memory."""
    costs = defaultdict[tuple[str, str], list[float]](list)
    async with new_cluster() as cluster:
        node, pid = cluster.manager, cluster.manager.manager_pid()

        async def step(name: str, stack: bytes | None) -> None:
            started_s, spent_s, spent_mb = time.monotonic(), cpu_s([pid]), written_mb(pid)
            if stack is None:
                await node.cli("stack", "rm", "large", timeout_s=TIMEOUT_S)
                await until_no_tasks(node)
            else:
                command = ("stack", "deploy", "-q", "-c", "-", "large")
                done = await node.cli(*command, stdin=stack, check=name != "rollback", timeout_s=TIMEOUT_S)
                if name == "rollback" and "rolled back" not in done.err:
                    raise RuntimeError(f"the failing deploy was not rolled back: {done.err}")
            await asyncio.sleep(SETTLE_S)
            spent_s, spent_mb = cpu_s([pid]) - spent_s, written_mb(pid) - spent_mb
            costs[name, "CPU s"].append(spent_s)
            costs[name, "MB written"].append(spent_mb)
            spent = f"{time.monotonic() - started_s:.0f} s, {spent_s:.2f} CPU s, {spent_mb:.2f} MB written"
            print(f"{name} of {services}: {spent}, RSS {memory_mb(pid)[0]:.0f} MB", flush=True)

        await asyncio.sleep(SETTLE_S)
        await step("create", stack_file(services, 0))
        before_mb, _ = memory_mb(pid)
        for version in range(1, updates + 1):
            await step("update", stack_file(services, version))
        if wait_s is not None:
            await report_growth(node, "manager", before_mb, wait_s)
        await step("rollback", stack_file(services, updates + 1, last_fails=True))
        await step("remove", None)
    return costs


async def measure_job(tasks: int, wait_s: float) -> None:
    async with new_cluster() as cluster:
        node = cluster.manager
        await asyncio.sleep(SETTLE_S)
        before_mb, _ = memory_mb(node.pid("worker"))
        mode = ("--mode", "replicated-job", "--replicas", str(tasks), "--max-concurrent", "50")
        await node.cli("service", "create", "-q", "--name=job", "--process", *mode, "echo", "hi", timeout_s=TIMEOUT_S)
        await node.cli("service", "rm", "job")
        await until_no_tasks(node)
        await report_growth(node, "worker", before_mb, wait_s)


async def measure(sizes: list[int], updates: int, job_tasks: int, wait_s: float) -> None:
    costs = [await measure_stack(size, updates, wait_s if size == sizes[-1] else None) for size in sizes]
    for step, unit in costs[0] if len(costs) > 1 else ():
        large, small = median(costs[-1][step, unit]), round(median(costs[0][step, unit]), 4)
        report(f"large_deploys_{step}_{unit.split()[0].lower()}", large, small, unit)
    if job_tasks:
        await measure_job(job_tasks, wait_s)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--services", type=int, nargs="*", default=[50, 500])
    parser.add_argument("--updates", type=int, default=3)
    parser.add_argument("--job-tasks", type=int, default=1500)
    parser.add_argument("--wait-s", type=float, default=600.0)
    args = parser.parse_args()
    asyncio.run(measure(sorted(args.services), args.updates, args.job_tasks, args.wait_s))
    return 0


if __name__ == "__main__":
    sys.exit(main())
