"""Total CPU time per container start across all processes involved, compared with Docker Swarm.

python -m scripts.bench start_cost [--containers 20] [--rounds 3]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.bench.containers import SETTLE_S, SwarmDriver, prepare_docker, prepare_swarmpy
from scripts.bench.dockers import DockerSwarm, docker_unavailable_reason
from scripts.bench.report import median, print_table, report
from scripts.cluster import Cluster, until
from swarmpy.linux import proc

INIT_LABEL: Final = "the runtime's init (container cgroup)"
RUNTIME_LABEL: Final = "containerd, shim and runtime"
_CGROUPS: Final = Path("/sys/fs/cgroup")


def cgroup_cpu_ms(group: Path) -> float:
    """Return the CPU time of a cgroup and its descendants, or 0 if it does not exist."""
    with contextlib.suppress(FileNotFoundError):  # only cgroup v1 has this file
        return int((group / "cpuacct.usage").read_text()) / 1e6
    with contextlib.suppress(FileNotFoundError):
        rows = dict(line.split() for line in (group / "cpu.stat").read_text().splitlines())
        return int(rows["usage_usec"]) / 1e3
    return 0.0


@asynccontextmanager
async def accounting_cgroups(root: Path, processes: Mapping[str, Iterable[int]]) -> AsyncIterator[dict[str, Path]]:
    """Move each named set of processes into its own cgroup, which their future children inherit."""
    own = Path(tempfile.mkdtemp(prefix="bench-", dir=root))
    groups = {name: own / name for name in processes}
    for name, group in groups.items():
        group.mkdir()
        _move(processes[name], group)
    try:
        yield groups
    finally:

        async def gone() -> bool:
            return _try_remove_cgroups(root, own, groups.values())

        await until(gone, what="the cgroups are removed")


def _try_remove_cgroups(root: Path, own: Path, groups: Iterable[Path]) -> bool:
    """Move the processes out of the cgroups and try to remove them. Return whether they are gone."""
    for group in filter(Path.exists, (*groups, own)):
        _move(map(int, (group / "cgroup.procs").read_text().split()), root)
        with contextlib.suppress(OSError):  # an exiting process keeps it busy
            group.rmdir()
    return not own.exists()


def _move(pids: Iterable[int], group: Path) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            (group / "cgroup.procs").write_text(str(pid))


def _process_tree(pid: int) -> Iterator[int]:
    yield pid
    for child in proc.child_pids(pid):
        yield from _process_tree(child)


@dataclass
class MeasuredEngine:
    """An engine under test. `containers` returns the cgroups of its current containers."""

    swarm: SwarmDriver
    groups: Mapping[str, Path]
    containers: Callable[[], Awaitable[Iterable[Path]]]

    async def start(self, size: int) -> dict[str, float]:
        """Start and remove `size` containers. Return the CPU milliseconds per start, by component."""
        await asyncio.sleep(SETTLE_S)
        before = await self._cpu_usage_ms()
        await self.swarm.create("cost", size)
        after = await self._cpu_usage_ms()
        await self.swarm.remove("cost")
        return {name: (after[name] - before[name]) / size for name in after}

    async def _cpu_usage_ms(self) -> dict[str, float]:
        inside = {INIT_LABEL: sum(map(cgroup_cpu_ms, await self.containers()))}
        return inside | {name: cgroup_cpu_ms(group) for name, group in self.groups.items()}


async def start_swarmpy(stack: AsyncExitStack, root: Path) -> MeasuredEngine:
    cluster = await stack.enter_async_context(Cluster())
    swarm, node = await prepare_swarmpy(cluster), cluster.manager

    async def containers() -> list[Path]:
        return [group for group in node.cgroups() if group.parent.parent == root]

    processes = {RUNTIME_LABEL if name == "containerd" else name: [pid] for name, pid in node.pids().items()}
    return MeasuredEngine(swarm, await stack.enter_async_context(accounting_cgroups(root, processes)), containers)


async def start_docker(stack: AsyncExitStack, root: Path) -> MeasuredEngine:
    daemon = await (await stack.enter_async_context(DockerSwarm(1, options=()))).leader()
    swarm = await prepare_docker(daemon)

    async def containers() -> list[Path]:
        rows = await daemon.api.call("GET", "/containers/json")
        return _container_cgroups(root, [row["Id"] for row in rows])

    return MeasuredEngine(
        swarm,
        await stack.enter_async_context(accounting_cgroups(root, {"dockerd": _process_tree(daemon.pid)})),
        containers,
    )


def _container_cgroups(root: Path, container_ids: Iterable[str]) -> list[Path]:
    return [group for container_id in container_ids for group in root.rglob(f"*{container_id}*") if group.is_dir()]


async def measure(root: Path, size: int, rounds: int) -> None:
    if reason := docker_unavailable_reason():
        print(f"Docker is skipped: {reason}")
    async with AsyncExitStack() as stack:
        sides = [await start_swarmpy(stack, root), *([await start_docker(stack, root)] if reason is None else [])]
        for side in sides:
            await side.start(1)  # warm up lazy imports
        # Interleave the engines: background load affects CPU time too, though less than wall time.
        taken = [[await side.start(size) for side in sides] for _ in range(rounds)]
    parts = {name: median([row[0][name] for row in taken]) for name in taken[0][0]}
    total_ms, *peers_ms = (median([sum(row[index].values()) for row in taken]) for index in range(len(sides)))
    peer_ms = peers_ms[0] if peers_ms else None
    rows = sorted(parts.items(), key=lambda part: -part[1])
    print_table(
        ["CPU time per container start", "ms", "share"], [(name, ms, f"{ms / total_ms:.0%}") for name, ms in rows]
    )
    print_table(["", "ms", "Docker Swarm"], [("all", total_ms, peer_ms)])
    report("start_cost", total_ms, peer_ms, "ms")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--containers", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if os.geteuid() != 0:
        print("skipped: needs root")
        return 0
    root = _CGROUPS if (_CGROUPS / "cgroup.controllers").exists() else (_CGROUPS / "cpuacct").resolve()
    asyncio.run(measure(root, args.containers, args.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
