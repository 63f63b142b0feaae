"""Memory and CPU use of all processes of an idle worker node.

python -m scripts.bench idle [--windows 5] [--window-s 6]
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
from pathlib import Path
from typing import Final

from scripts.bench.dockers import DockerSwarm, docker_unavailable_reason, peer_source
from scripts.bench.report import Row, median, print_table, report
from scripts.cluster import Cluster

RSS_TARGET_MB: Final = 167.0  # 1.4 times Docker's
CPU_TARGET_PERCENT: Final = 1.0
DOCKER_RSS_MB: Final = 126.0
"""Recorded for idle dockerd and containerd (Docker 20.10.24, swarm mode); used if Docker is not
measured in this run.
"""
SETTLE_S: Final = 5.0
PAGE_PRESENT: Final = 1 << 63
PAGE_FILE_BACKED: Final = 1 << 61
"""Bits of an entry in /proc/PID/pagemap."""


def cpu_s(pids: list[int]) -> float:
    """Return the CPU time of all threads of these processes, in seconds."""
    spent_ns = 0
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            spent_ns += int((thread / "schedstat").read_text().split()[0])
    return spent_ns / 1e9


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


async def cpu_percentages(pids: list[int], windows: int, window_s: float) -> list[float]:
    """Return the CPU use of these processes in each time window, in percent of one core."""
    shares = []
    for _ in range(windows):
        started_s, spent_s = time.perf_counter(), cpu_s(pids)
        await asyncio.sleep(window_s)
        shares.append(100 * (cpu_s(pids) - spent_s) / (time.perf_counter() - started_s))
    return shares


async def measure_docker(windows: int, window_s: float) -> tuple[float, float, float]:
    """Return the total RSS, `unique_resident_mb` and CPU percentage of an idle Docker worker's
    dockerd and containerd.
    """
    async with DockerSwarm(2, options=(), role="Worker") as dockers:
        pid = dockers.daemons[1].pid
        await asyncio.sleep(SETTLE_S)
        pids = [pid, find_containerd_pid(pid)]
        share = median(await cpu_percentages(pids, windows, window_s))
        return sum(memory_mb(pid)[0] for pid in pids), unique_resident_mb(pids), share


def find_containerd_pid(pid: int) -> int:
    """Return the pid of a dockerd's containerd, which any of its threads may have started."""
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in path.read_text().split():
            with contextlib.suppress(OSError):  # dockerd also has short-lived children
                if Path(f"/proc/{child}/comm").read_text() == "containerd\n":
                    return int(child)
    raise RuntimeError("dockerd has no containerd child process")


async def measure(windows: int, window_s: float) -> None:
    async with Cluster(workers=1, environ=environment()) as cluster:
        node = cluster[1]
        await asyncio.sleep(SETTLE_S)
        pids = node.processes()
        shares = await cpu_percentages(pids, windows, window_s)
        sizes, held = {pid: memory_mb(pid) for pid in pids}, unique_resident_mb(pids)
        names = {pid: name for name, pid in node.pids().items()}
        rows: list[Row] = [(names[pid], *size) for pid, size in sizes.items()]
    rss, pss = (sum(column) for column in zip(*sizes.values(), strict=True))
    share = median(shares)
    print_table(["process", "RSS MB", "PSS MB"], [*rows, ("all", rss, pss), ("target", RSS_TARGET_MB, None)])
    print(f"CPU: {share:.2f} % of a core (windows: {', '.join(f'{s:.2f}' for s in shares)}; target 1)")
    reason = docker_unavailable_reason()
    peer, peers_held, peers_share = (DOCKER_RSS_MB, None, None) if reason else await measure_docker(windows, window_s)
    cpu_text = "" if peers_share is None else f", {peers_share:.2f} % of a core"
    print(f"Docker Swarm: {peer:.4g} MB resident{cpu_text}, dockerd and containerd")
    report("idle_rss", rss, peer, "MB", pss_mb=round(pss, 1), **peer_source(reason))
    report("idle_held", held, peers_held, "MB, shared pages once")
    report("idle_cpu", share, peers_share, "% of a core")


def environment() -> dict[str, str]:
    """Return an environment that caches bytecode, as an installed package does."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--windows", type=int, default=5)
    parser.add_argument("--window-s", type=float, default=6.0)
    args = parser.parse_args()
    asyncio.run(measure(args.windows, args.window_s))
    return 0


if __name__ == "__main__":
    sys.exit(main())
