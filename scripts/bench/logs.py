"""Kept logs: whether a crash loop's first line survives, and the cost of a search compared with grep.

    python -m scripts.bench logs [--only crash|search] [--megabytes 100]

`crash` lets a task fail 100 times, cuts its node's power, and removes its stack.

`search` puts `--megabytes` of access logs on each of three nodes, as the logs of removed tasks that cover ten days. One
line in 50,000 is an error. The files are in the page cache. The peer is one `grep -E` over all three nodes' files. The
client's time is that of `search_logs`; the command's includes starting Python, and starting each node's helper process,
which exits when it has been idle. Heartbeats are sent every second.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from scripts.bench.report import Row, median, print_table, report
from scripts.cluster import Cluster, Node, until
from swarmpy.client import Client
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.logs.search import LoggedTask
from swarmpy.model.logs.settings import LogSettings
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.worker.concurrency.subprocess_jobs import IDLE_TIMEOUT_S
from swarmpy.worker.logs.archive import RECORD
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.layouts import encode_json
from swarmpy.worker.logs.retention import KeptLog, TaskEnding

RESTARTS: Final = 100
TASK_MEGABYTES: Final = 10
SPAN_S: Final = 10 * 86400
LINES_PER_WRITE: Final = 100
WRITES_PER_ERROR: Final = 500
PATTERNS: Final = ("Traceback", "Traceback|panic:", "status=5[0-9][0-9]")
REPEATS: Final = 5


async def crash() -> None:
    async with Cluster(workers=1) as cluster:
        manager, worker, lock = cluster.manager, cluster.workers[0], cluster.root / "lock"
        script = f"test -e {lock} && echo stale lock && exit 1; touch {lock}; echo FIRST ERROR; exit 2"
        await manager.cli(
            *("service", "create", "-d", "--process", "--name", "shop_db", "--label", f"{STACK_LABEL}=shop"),
            *("--constraint", "node.role==worker", "--restart-delay", "10ms", "sh", "-c", script),
        )

        async def has_restarted() -> bool:
            return await count_lines(cluster.client, "stale lock") >= RESTARTS

        await until(has_restarted, what=f"{RESTARTS} restarts", deadline_s=240)
        await worker.close()
        worker.power_off()
        worker.start()
        await worker.ready()
        await manager.cli("stack", "rm", "shop")
        lines = (await manager.cli("stack", "logs", "--raw", "shop")).out.splitlines()
        report("logs_first_line_found", lines[0] == "FIRST ERROR", None, "boolean", restarts=len(lines) - 1)


def write_logs(node: Node, number: int, megabytes: int) -> list[Path]:
    """Store the logs of tasks that ran one after the other, and return their files."""
    line = b'10.0.%d.%d "GET /api/items/%d HTTP/1.1" status=200 bytes=512 agent="Mozilla/5.0" took=%dms\n'
    lines = [line % (number, i, i * 7919, i % 40) for i in range(LINES_PER_WRITE)]
    writes = TASK_MEGABYTES * 10**6 // len(encode_json(0, Stream.STDOUT, lines))
    tasks, files = megabytes // TASK_MEGABYTES, []
    at, step_s = time.time() - SPAN_S, SPAN_S / (tasks * writes)
    for index in range(tasks):
        task = LoggedTask(f"task{number}{index:020}", "service", "shop_web", "shop", str(number))
        directory, first_at = node.state_dir / "logs" / task.id, at
        directory.mkdir(parents=True)
        files.append(directory / "json.log")
        with files[-1].open("wb") as file:
            for write in range(writes):
                error = [b"Traceback (most recent call last): status=500\n"] * (write % WRITES_PER_ERROR == 0)
                file.write(encode_json(at, Stream.STDOUT, lines + error))
                at += step_s
        (directory / RECORD).write_bytes(msgspec.json.encode(KeptLog(TaskEnding(task, at), first_at, at)))
    return files


async def count_lines(client: Client, grep: str, since: float = 0.0) -> int:
    return sum([len(batch.lines) async for batch in client.search_logs(stack="shop", grep=grep, since=since)])


async def run(*command: str | Path) -> int:
    """Run a program and return the number of lines that it prints."""
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, check=True)
    return done.stdout.count(b"\n")


async def timed(work: Callable[[], Awaitable[int]], repeats: int = REPEATS) -> tuple[float, int]:
    """Return the median time of `work`, and its result."""
    times, result = [], 0
    for _ in range(repeats):
        started_s = time.perf_counter()
        result = await work()
        times.append(time.perf_counter() - started_s)
    return median(times), result


def peak_megabytes(pid: int) -> float:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return 0.0
    return sum(int(line.split()[1]) / 1000 for line in status.splitlines() if line.startswith("VmHWM"))


async def compare_with_grep(cluster: Cluster, files: Sequence[Path], megabytes: int) -> None:
    rows: list[Row] = []
    await count_lines(cluster.client, PATTERNS[0])
    for pattern in PATTERNS:
        ours_s, found = await timed(partial(count_lines, cluster.client, pattern))
        grep_s, expected = await timed(partial(run, "grep", "-E", pattern, *files))
        assert found == expected, f"{pattern}: {found} lines instead of {expected}"
        rows.append((pattern, found, ours_s, grep_s))
        report("logs_search", ours_s, grep_s, "s", pattern=pattern, megabytes=megabytes)
    hour_s, found = await timed(partial(count_lines, cluster.client, PATTERNS[0], time.time() - 3600))
    report("logs_search_last_hour", hour_s, None, "s", megabytes=megabytes)
    rows.append((f"{PATTERNS[0]}, last hour", found, hour_s, "-"))
    await asyncio.sleep(IDLE_TIMEOUT_S + 1)
    command = (sys.executable, "-m", "swarmpy", "--state-dir", cluster.manager.state_dir, "stack", "logs", "shop")
    for label, repeats in (("first", 1), ("repeated", REPEATS)):
        command_s, found = await timed(partial(run, *command, "--grep", PATTERNS[0]), repeats)
        rows.append((f"{PATTERNS[0]}, {label} command", found, command_s, "-"))
        report("logs_search_command", command_s, None, "s", run=label, megabytes=megabytes)
    print_table(["search", "lines", "s", "grep s"], rows)


async def read_everything(cluster: Cluster, megabytes: int) -> None:
    """Read 30 MB from each node without a filter, and report the speed and the processes' peak memory."""
    manager_pid, known = cluster.manager.pid("manager"), {pid for node in cluster.nodes for pid in node.pids().values()}
    before_mb, helper_mb = peak_megabytes(manager_pid), 0.0
    started_s, lines = time.perf_counter(), 0
    async for batch in cluster.client.search_logs(stack="shop", since=time.time() - SPAN_S * 30 / megabytes):
        if lines // 100_000 != (lines := lines + len(batch.lines)) // 100_000:
            helpers = (pid for pid in cluster.workers[0].processes() if pid not in known)
            helper_mb = max((helper_mb, *map(peak_megabytes, helpers)))
    rate, growth_mb = lines / (time.perf_counter() - started_s), peak_megabytes(manager_pid) - before_mb
    report("logs_unfiltered", rate, None, "lines/s", lines=lines, leader_growth_mb=growth_mb, helper_mb=helper_mb)


async def search(megabytes: int) -> None:
    spec = ClusterSpec(heartbeat_period_s=1.0, logs=LogSettings(budget_bytes=2 * megabytes * 10**6))
    async with Cluster(workers=2, spec=spec) as cluster:
        files = []
        for number, node in enumerate(cluster.nodes, 1):
            files += await asyncio.to_thread(write_logs, node, number, megabytes)
            await node.restart()  # a worker reads the records when it starts
        await count_lines(cluster.client, PATTERNS[0])
        sessions = sum(node.log().count("session_opened") for node in cluster.nodes)
        await compare_with_grep(cluster, files, megabytes)
        await read_everything(cluster, megabytes)
        reopened = sum(node.log().count("session_opened") for node in cluster.nodes) - sessions
        report("logs_heartbeat_timeouts", reopened, None, "sessions", megabytes=megabytes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("crash", "search"))
    parser.add_argument("--megabytes", type=int, default=100)
    args = parser.parse_args()
    if args.only != "search":
        asyncio.run(crash())
    if args.only != "crash":
        asyncio.run(search(args.megabytes))
    return 0


if __name__ == "__main__":
    sys.exit(main())
