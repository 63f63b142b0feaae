"""Time to start 20,000 tasks on 1,000 workers, and for the workers to reconnect after the manager is killed.

    python -m scripts.bench scale [--workers 1000] [--tasks 20000] [--rounds 5] [--outage SECONDS]

The workers are simulated in one other process (`scripts.bench.fleet`). Certificates, mutual TLS, sessions and the task
runner are real, but tasks start no processes and there is no data plane. The single manager is real, and its node runs
no tasks.

With `--outage`, it instead has three managers, and suspends the workers' process for that long, so that all workers
fall silent and return at the same moment. It fails if there is an election, or if more than one task is replaced.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import msgspec

from scripts.bench.cluster import process_spec, wait_until_removed
from scripts.bench.report import Row, format_cell, median, print_table, report
from scripts.cluster import STOP_TASKS, Cluster, until
from swarmpy.client import Client
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Placement, ServiceSpec
from swarmpy.model.states import NodeState

REGISTER_TARGET_S: Final = 10.0
TASKS_TARGET_S: Final = 20.0
LONG_TIMEOUT_S: Final = 1000.0
CALL_TIMEOUT_S: Final = 60.0
SETTLE_S: Final = 20.0
"""The observation time. It exceeds the heartbeat timeout of 1,000 workers, to catch nodes wrongly marked down."""


class FleetProcess:
    """A handle on the `scripts.bench.fleet` process, which runs one command at a time."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def run_command(self, *args: object) -> float:
        """Run a command to completion, and return its duration in seconds.

        Raises:
            RuntimeError: the process has exited.
        """
        assert self._process.stdin is not None and self._process.stdout is not None, "both are pipes"
        self._process.stdin.write((" ".join(map(str, args)) + "\n").encode())
        async with asyncio.timeout(LONG_TIMEOUT_S):
            line = await self._process.stdout.readline()
        if not line:
            raise RuntimeError("the process of the simulated workers exited; see its output above")
        return float(json.loads(line)["took_s"])

    @property
    def pid(self) -> int:
        return self._process.pid


@contextlib.asynccontextmanager
async def simulated_workers() -> AsyncIterator[FleetProcess]:
    """Run the fleet process, which exits when its standard input is closed."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, "-m", "scripts.bench.fleet", stdin=pipe, stdout=pipe)
    try:
        yield FleetProcess(process)
    finally:
        assert process.stdin is not None, "it is a pipe"
        process.stdin.close()
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()


def spread_spec(name: str, tasks: int) -> ServiceSpec:
    """Return the spec of a service that runs only on workers."""
    spec = process_spec(name, replicas=tasks)
    placement = Placement(constraints=("node.role==worker",))
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, placement=placement))


async def measure_reconnect(cluster: Cluster, fleet: FleetProcess) -> tuple[float, float]:
    """Kill the manager. Return the seconds until it responds again, and until every worker has a session."""
    pid = cluster[0].manager_pid()
    started_s = time.perf_counter()
    os.kill(pid, signal.SIGKILL)

    async def is_responding() -> bool:
        # Use a new client each time, to avoid gRPC's reconnect backoff.
        async with cluster[0].connect(timeout_s=0.5) as fresh:
            try:
                return bool((await fresh.cluster.get()).cluster.id)
            except SwarmError:
                return False

    await until(is_responding, what="a manager responds")
    response_s = time.perf_counter() - started_s
    await fleet.run_command("connected")
    return response_s, time.perf_counter() - started_s


async def measure_create_and_remove(
    client: Client, fleet: FleetProcess, spec: ServiceSpec, tasks: int
) -> tuple[float, float]:
    """Return the seconds from `create` until all tasks are RUNNING, and from `remove` until all are deleted."""
    started_s = time.perf_counter()
    service = (await client.services.create(spec, timeout_s=CALL_TIMEOUT_S)).service
    await fleet.run_command("started", tasks)

    async def in_the_store() -> bool:
        return (await client.services.get(service.id, timeout_s=CALL_TIMEOUT_S)).status.running == tasks

    await until(in_the_store, what="all tasks are RUNNING", deadline_s=LONG_TIMEOUT_S)
    ran_s = time.perf_counter() - started_s
    started_s = time.perf_counter()
    await client.services.remove(service.id)
    await wait_until_removed(client, service.id)
    return ran_s, time.perf_counter() - started_s


def resident_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


async def measure(workers: int, tasks: int, rounds: int, options: list[str]) -> None:
    async with (
        Cluster(options=[*STOP_TASKS, *options]) as cluster,
        simulated_workers() as fleet,
    ):
        client = cluster.client
        token = await client.cluster.join_tokens()
        joined_s = await fleet.run_command("join", workers, token.tokens.worker, token.addr)
        connected_s = await fleet.run_command("connected")
        print(
            f"{workers} workers joined in {joined_s:.1f} s (rate-limited) and connected in {connected_s:.2f} s",
            flush=True,
        )
        specs = [spread_spec(f"many{number}", tasks) for number in range(rounds)]
        runs = [await measure_create_and_remove(client, fleet, spec, tasks) for spec in specs]
        again = [await measure_reconnect(cluster, fleet) for _ in range(rounds)]
        nodes = await client.nodes.list(timeout_s=CALL_TIMEOUT_S)
        ready = sum(node.state is NodeState.READY for node in nodes)
        manager_mb, fleet_mb = resident_mb(cluster[0].manager_pid()), resident_mb(fleet.pid)
    ran, removed = zip(*runs, strict=True)
    answered, registered = zip(*again, strict=True)
    rows: list[Row] = [
        ("manager killed (kill -9) to first response", median(answered), " ".join(map(format_cell, answered)), None),
        (
            "manager killed to all sessions reopened",
            median(registered),
            " ".join(map(format_cell, registered)),
            REGISTER_TARGET_S,
        ),
        (f"{tasks} tasks from create to RUNNING", median(ran), " ".join(map(format_cell, ran)), TASKS_TARGET_S),
        (f"{tasks} tasks from remove to deleted", median(removed), " ".join(map(format_cell, removed)), None),
    ]
    print_table([f"{workers} workers", "median s", "rounds", "target s"], rows)
    print(
        f"{ready} of {len(nodes)} nodes READY; "
        f"resident: manager {manager_mb:.0f} MB, {workers} workers {fleet_mb:.0f} MB"
    )
    report("scale_register", median(registered), None, "s", workers=workers, target=REGISTER_TARGET_S)
    report("scale_tasks", median(ran), None, "s", tasks=tasks, target=TASKS_TARGET_S)


async def measure_outage(workers: int, tasks: int, outage_s: float, options: list[str]) -> bool:
    """Report the effects of an outage of all workers, and return whether they are acceptable."""
    async with Cluster(managers=3, options=[*STOP_TASKS, *options]) as cluster, simulated_workers() as fleet:
        client = (await cluster.leader()).client
        token = await client.cluster.join_tokens()
        joined_s = await fleet.run_command("join", workers, token.tokens.worker, token.addr)
        print(f"{workers} workers joined in {joined_s:.1f} s (rate-limited)", flush=True)
        await fleet.run_command("connected")
        await client.services.create(spread_spec("many", tasks), timeout_s=CALL_TIMEOUT_S)
        await fleet.run_command("started", tasks)
        await asyncio.sleep(SETTLE_S)
        before = {task.id for task in await client.tasks.list(timeout_s=CALL_TIMEOUT_S)}
        term = (await client.cluster.consensus(timeout_s=CALL_TIMEOUT_S)).term
        print(f"{len(before)} tasks run; suspending the workers", flush=True)
        os.kill(fleet.pid, signal.SIGSTOP)
        try:
            await asyncio.sleep(outage_s)
            nodes = await client.nodes.list(timeout_s=CALL_TIMEOUT_S)
        finally:
            os.kill(fleet.pid, signal.SIGCONT)
        returned_s = await fleet.run_command("connected")
        print("all workers have returned", flush=True)
        await asyncio.sleep(SETTLE_S)
        after = await client.tasks.list(timeout_s=CALL_TIMEOUT_S)
        elections = (await client.cluster.consensus(timeout_s=CALL_TIMEOUT_S)).term - term
    causes = Counter(node.absence.cause.value for node in nodes if node.absence is not None)
    created, stopped = {task.id for task in after} - before, before - {task.id for task in after if task.is_wanted}
    rows: list[Row] = [
        *((f"nodes marked down, cause {cause}", count) for cause, count in sorted(causes.items())),
        ("seconds until all sessions reopened", returned_s),
        ("tasks created", len(created)),
        ("original tasks stopped", len(stopped)),
        ("elections", elections),
    ]
    print_table([f"{workers} workers with {tasks} tasks, silent for {outage_s:g} s", "result"], rows)
    report("scale_outage", returned_s, None, "s", workers=workers, replaced=len(created), elections=elections)
    return not elections and len(created) <= 1 and len(stopped) <= 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=int, default=1000)
    parser.add_argument("--tasks", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--option", action="append", default=[], help="extra option for swarmpyd (repeatable)")
    parser.add_argument(
        "--outage", type=float, metavar="SECONDS", help="measure an outage; at least 90 for 1,000 workers"
    )
    given = parser.parse_args()
    if given.outage is not None:
        return 0 if asyncio.run(measure_outage(given.workers, given.tasks, given.outage, given.option)) else 1
    asyncio.run(measure(given.workers, given.tasks, given.rounds, given.option))
    return 0


if __name__ == "__main__":
    sys.exit(main())
