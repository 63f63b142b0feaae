"""Memory and CPU use of all processes of an idle worker node.

    python -m scripts.bench idle [--windows 3] [--window-s 40]

Each side is a swarm of one manager and one worker, and each node has its own network namespace. The swarm has one
service, without replicas.
"""

from __future__ import annotations

import argparse
import array
import asyncio
import contextlib
import mmap
import os
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from scripts.bench.dockers import DockerSwarm, docker_unavailable_reason, peer_source
from scripts.bench.report import Row, format_cell, median, print_table, report
from scripts.cluster import Cluster
from scripts.cluster.network import Namespaces, can_make_namespaces

RSS_TARGET_MB: Final = 167.0  # 1.4 times Docker's
DOCKER_RSS_MB: Final = 126.0
"""Recorded for idle dockerd and containerd (Docker 20.10.24, swarm mode); used if Docker is not
measured in this run.
"""
SETTLE_S: Final = 15.0
"""How long to wait before measuring, so that the node's idle helper processes have exited."""
WINDOWS: Final = 3
WINDOW_S: Final = 40.0
"""Work that is done once a minute falls into two of three such windows, so the median includes it."""
CPU_UNIT: Final = "% of a core"
_IMAGE: Final = "127.0.0.1:1/app:1"
_CPUCLOCK_SCHED: Final = 2
PAGE_PRESENT: Final = 1 << 63
PAGE_FILE_BACKED: Final = 1 << 61
"""Bits of an entry in /proc/PID/pagemap."""


def cpu_s(pids: Iterable[int]) -> float:
    """Return the CPU time of these processes in seconds, including that of threads which have exited."""
    return sum(time.clock_gettime(~pid << 3 | _CPUCLOCK_SCHED) for pid in pids)  # as in clock_getcpuclockid(3)


def reaped_children_cpu_s(pid: int) -> float:
    """Return the CPU time of the programs that a process has run and waited for, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def memory_mb(pid: int) -> tuple[float, float]:
    """Return the RSS and PSS of a process, in MB (10**6 bytes)."""
    sizes = dict.fromkeys(("Rss", "Pss"), 0.0)
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]:
        name, _, rest = line.partition(":")
        if name in sizes:
            sizes[name] = int(rest.split()[0]) * 1024 / 1e6
    return sizes["Rss"], sizes["Pss"]


def unique_resident_mb(pids: list[int]) -> float:
    """Return the combined resident memory of these processes in MB, counting shared file pages once."""
    own_bytes, file_pages = 0, set[tuple[str, int]]()
    for pid in pids:
        with Path(f"/proc/{pid}/pagemap").open("rb") as pages:
            for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
                span, access, offset, device, inode = line.split()[:5]
                start, end = (int(address, 16) // mmap.PAGESIZE for address in span.split("-"))
                if access.startswith("---") or line.endswith("[vsyscall]"):
                    continue  # reserved address space with no pages
                entries = array.array("Q", os.pread(pages.fileno(), 8 * (end - start), 8 * start))
                for page, entry in enumerate(entries, int(offset, 16) // mmap.PAGESIZE):
                    if entry & PAGE_PRESENT and entry & PAGE_FILE_BACKED:
                        file_pages.add((f"{device} {inode}", page))
                    elif entry & PAGE_PRESENT:
                        own_bytes += mmap.PAGESIZE
    return (own_bytes + len(file_pages) * mmap.PAGESIZE) / 1e6


async def cpu_percentages(pids: Mapping[str, int], windows: int, window_s: float) -> list[dict[str, float]]:
    """Return the CPU use of each process and the programs that it runs in each window, in percent of one core."""

    def read() -> dict[str, float]:
        return {name: cpu_s([pid]) + reaped_children_cpu_s(pid) for name, pid in pids.items()}

    shares = []
    for _ in range(windows):
        started_s, before = time.perf_counter(), read()
        await asyncio.sleep(window_s)
        elapsed_s = time.perf_counter() - started_s
        shares.append({name: 100 * (spent_s - before[name]) / elapsed_s for name, spent_s in read().items()})
    return shares


def summarize(system: str, unit: str, rounds: list[dict[str, float]]) -> float:
    """Print the median of each process and the total of each round, and return the median of the totals."""
    totals = [sum(values.values()) for values in rounds]
    print_table((system, unit), [(name, median([values[name] for values in rounds])) for name in rounds[0]])
    print(f"totals: {', '.join(map(format_cell, totals))}")
    return round(median(totals), 4)


async def compare_cpu(
    bench: str, ours: Mapping[str, int], dockers: Mapping[str, int], windows: int, window_s: float
) -> None:
    """Report the CPU use of two sets of processes. They are measured at the same time, and so under the same load."""
    our_shares, peers_shares = await asyncio.gather(
        cpu_percentages(ours, windows, window_s), cpu_percentages(dockers, windows, window_s)
    )
    share = summarize("swarmpy", CPU_UNIT, our_shares)
    report(bench, share, summarize("Docker Swarm", CPU_UNIT, peers_shares) if dockers else None, CPU_UNIT)


def docker_daemons(pid: int) -> dict[str, int]:
    """Return the pids of a dockerd and its containerd, by name."""
    return {"dockerd": pid, "containerd": find_containerd_pid(pid)}


def find_containerd_pid(pid: int) -> int:
    """Return the pid of a dockerd's containerd, which any of its threads may have started."""
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in path.read_text().split():
            with contextlib.suppress(OSError):  # dockerd also has short-lived children
                if Path(f"/proc/{child}/comm").read_text() == "containerd\n":
                    return int(child)
    raise RuntimeError("dockerd has no containerd child process")


async def measure(windows: int, window_s: float) -> None:
    reason, dockers = docker_unavailable_reason(), dict[str, int]()
    async with contextlib.AsyncExitStack() as stack:
        if reason is None:
            swarm = await stack.enter_async_context(DockerSwarm(2, options=(), role="Worker"))
            dockers = docker_daemons(swarm.daemons[1].pid)
            service = {"TaskTemplate": {"ContainerSpec": {"Image": _IMAGE}}, "Mode": {"Replicated": {"Replicas": 0}}}
            await swarm.daemons[0].api.call("POST", "/services/create", service)
        network = Namespaces() if can_make_namespaces() else None  # a node on a loopback address probes no peers
        cluster = Cluster(workers=1, network=network, environ=environment())
        manager, node = (await stack.enter_async_context(cluster)).nodes
        await manager.cli("service", "create", "--detach", "--no-resolve-image", "--replicas=0", _IMAGE)
        await asyncio.sleep(SETTLE_S)
        names = {pid: name for name, pid in node.pids().items()}
        ours = {names.get(pid, str(pid)): pid for pid in node.processes()}
        await compare_cpu("idle_cpu", ours, dockers, windows, window_s)
        sizes, held = {name: memory_mb(pid) for name, pid in ours.items()}, unique_resident_mb([*ours.values()])
        peer = sum(memory_mb(pid)[0] for pid in dockers.values()) if dockers else DOCKER_RSS_MB
        peers_held = unique_resident_mb([*dockers.values()]) if dockers else None
    rss, pss = (sum(column) for column in zip(*sizes.values(), strict=True))
    rows: list[Row] = [(name, *size) for name, size in sizes.items()]
    print_table(["process", "RSS MB", "PSS MB"], [*rows, ("all", rss, pss), ("target", RSS_TARGET_MB, None)])
    report("idle_rss", rss, peer, "MB", pss_mb=round(pss, 1), **peer_source(reason))
    report("idle_held", held, peers_held, "MB, shared pages once")


def environment() -> dict[str, str]:
    """Return an environment that caches bytecode, as an installed package does."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--windows", type=int, default=WINDOWS)
    parser.add_argument("--window-s", type=float, default=WINDOW_S)
    args = parser.parse_args()
    asyncio.run(measure(args.windows, args.window_s))
    return 0


if __name__ == "__main__":
    sys.exit(main())
