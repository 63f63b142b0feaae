"""Maximum lag of the worker's event loop while it handles various user requests.

python -m scripts.bench worker_lag [--containers 200] [--mb 100,2000]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import select
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import grpc

from scripts.bench.report import Row, print_table, report
from scripts.cluster import Cluster, Node, until
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.layouts import encode_json
from tests.support.images import busybox_image, write_layout_tar

IMAGE: Final = "127.0.0.1:1/bench:1"  # a closed local port, so that no registry is asked
TARGET_MS: Final = 25.0
LINE: Final = b"a usual access log line of a hundred characters or so, GET /index.html HTTP/1.1 200 1234 from bench\n"
LINES_PER_SECOND: Final = 5000
FILES: Final = 20_000
SETTLE_S: Final = 1.0
PING: Final = "--ping"


def raise_thread_priority(pid: int, raised: set[int]) -> None:
    """Give real-time priority to a process's threads that are not yet in `raised`. Children do not inherit it."""
    for thread in {int(entry.name) for entry in Path(f"/proc/{pid}/task").iterdir()} - raised:
        raised.add(thread)
        with contextlib.suppress(OSError):  # the thread has exited
            os.sched_setscheduler(thread, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))


def ping(socket: str, worker: int) -> None:
    """Send no-op calls to the worker. For each input line, print the maximum latency in ms since the previous one.

    Any worker thread may hold the GIL, and several gRPC threads take part in each response. On a busy machine,
    scheduling delays would dominate the result, so as root the threads get real-time priority. Steal time on a virtual
    machine (`steal` in /proc/stat) is still included.
    """
    longest_s, raised = 0.0, set[int]()
    call: Any = grpc.insecure_channel(f"unix:{socket}").unary_unary("/swarmpy.Bench/Unimplemented")
    while True:
        if os.geteuid() == 0:
            raise_thread_priority(worker, raised)
            raise_thread_priority(os.getpid(), raised)
        started_s = time.perf_counter()
        with contextlib.suppress(grpc.RpcError):  # an unimplemented method costs only one loop iteration
            call(b"")
        longest_s = max(longest_s, time.perf_counter() - started_s)
        if select.select([sys.stdin], [], [], 0.002)[0]:
            if not sys.stdin.readline():
                return
            print(longest_s * 1000, flush=True)
            longest_s = 0.0


class LagMonitor:
    """Runs `ping` in a separate process, so that the benchmark itself cannot delay it."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    @classmethod
    @asynccontextmanager
    async def start(cls, node: Node) -> AsyncIterator[LagMonitor]:
        about = (str(node.state_dir / "run/node.sock"), str(node.pids()["worker"]))
        args = [sys.executable, "-m", "scripts.bench.worker_lag", PING, *about]
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*args, stdin=pipe, stdout=pipe)
        try:
            yield cls(process)
        finally:
            process.kill()
            await process.wait()

    async def longest_ms(self) -> float:
        """Return the maximum lag since the last call."""
        assert self._process.stdin is not None and self._process.stdout is not None, "they are pipes"
        self._process.stdin.write(b"\n")
        return float(await self._process.stdout.readline())

    async def measure_command(self, node: Node, *args: str) -> tuple[float, float]:
        """Run a command. Return the maximum lag in ms while it ran, and its duration in seconds."""
        await asyncio.sleep(SETTLE_S)
        await self.longest_ms()
        started_s = time.perf_counter()
        await node.cli(*args, timeout_s=600.0)
        taken_s = time.perf_counter() - started_s
        return await self.longest_ms(), taken_s


def write_log(directory: Path, size_mb: int) -> None:
    """Write a rotated log file of `size_mb` whose timestamps end now, next to the task's current log."""
    lines = size_mb * 1_000_000 // len(encode_json(0.0, Stream.STDOUT, [LINE]))
    seconds = lines // LINES_PER_SECOND + 1
    first_s = time.time() - seconds
    with (directory / "json.log.1").open("wb") as file:
        for second in range(seconds):
            file.write(encode_json(first_s + second, Stream.STDOUT, [LINE] * LINES_PER_SECOND))


async def start_service(node: Node) -> Path:
    """Start a task that writes no output, and return its log directory."""
    task = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=("/bin/sleep", "1d")))
    await node.client.services.create(ServiceSpec(name="chatty", task=task, mode=ServiceMode(replicas=1)))

    async def found() -> bool:
        return any(node.state_dir.glob("tasks/*/logs"))

    await until(found, what="the task has a log")
    return next(node.state_dir.glob("tasks/*/logs"))


async def make_containers(node: Node, count: int, scratch: Path) -> None:
    """Create containers, the first with many files, and a volume with as many."""
    archive = scratch / "image.tar"
    write_layout_tar(archive, {IMAGE: busybox_image()})
    await node.cli("load", "-i", str(archive))
    fill = f"mkdir /many; cd /many; i=0; while [ $i -lt {FILES} ]; do : > $i; i=$((i+1)); done; cp -r /many/. /data"
    await node.cli("run", "--name", "full", "-v", "data:/data", IMAGE, "sh", "-c", fill, timeout_s=600.0)
    config = ContainerConfig(task=TaskSpec(runtime=Runtime.CONTAINER, container=ContainerSpec(image=IMAGE)))
    for number in range(count - 1):
        await node.client.containers.create(config, name=f"c{number}")


async def measure(containers: int, sizes_mb: list[int]) -> None:
    rows: list[Row] = []

    async def record(what: str, *args: str) -> None:
        longest_ms, taken_s = await monitor.measure_command(node, *args)
        rows.append((what, longest_ms, TARGET_MS, taken_s))

    with tempfile.TemporaryDirectory() as scratch:
        async with Cluster() as cluster:
            node = cluster.manager
            directory = await start_service(node)
            async with LagMonitor.start(node) as monitor:
                await record("baseline (info)", "info")
                for size_mb in sizes_mb:
                    await asyncio.to_thread(write_log, directory, size_mb)
                    for option in ("--since=10s", "--tail=1000", "--until=10m"):
                        await record(f"logs {option}, {size_mb} MB", "service", "logs", option, "chatty")
                if os.geteuid() == 0:
                    await make_containers(node, containers, Path(scratch))
                    names = [f"c{number}" for number in range(containers - 1)]
                    await record(f"ps -a, {containers} containers", "ps", "-a")
                    await record("ps -a --size", "ps", "-a", "--size")
                    await record("inspect all containers", "inspect", *names)
                    await record("image ls", "image", "ls")
                    await record("volume ls", "volume", "ls")
                    await record("system df", "system", "df")
                    await record(f"diff, {FILES} files", "diff", "full")
                    await record("cp out of a container", "cp", "full:/many", f"{scratch}/many")
                    await record("cp into a container", "cp", f"{scratch}/many", "full:/again")
                    await record("commit", "commit", "full", "bench:2")
                    await record("save", "save", "-o", f"{scratch}/saved.tar", "bench:2")
                    await record("load", "load", "-i", f"{scratch}/saved.tar")
                    await record("stats", "stats", "--no-stream")
                    await record("volume prune", "volume", "prune", "-a", "-f")
    print_table(["under", "max loop lag, ms", "target", "duration, s"], rows)
    report("worker_lag", max(float(row[1] or 0.0) for row in rows), None, "ms")


def main() -> int:
    if sys.argv[1:2] == [PING]:
        ping(sys.argv[2], int(sys.argv[3]))
        return 0
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--containers", type=int, default=200)
    parser.add_argument("--mb", default="100,2000", help="comma-separated sizes of the service log")
    options = parser.parse_args()
    asyncio.run(measure(options.containers, [int(size) for size in options.mb.split(",")]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
