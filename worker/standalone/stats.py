"""Container resource usage (`stats`) and process lists (`top`)."""

from __future__ import annotations

import os
import pwd
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.model.networking import network
from swarmpy.model.reports.usage import ContainerFigures
from swarmpy.model.spec.container import Container
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.types import TaskMetrics
from swarmpy.worker.standalone.api import ContainerApi

_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_NS_PER_S: Final = 1_000_000_000
_NET_DEV_COLUMNS: Final = {
    "received_bytes": 0,
    "received_packets": 1,
    "received_errors": 2,
    "received_dropped": 3,
    "sent_bytes": 8,
    "sent_packets": 9,
    "sent_errors": 10,
    "sent_dropped": 11,
}
"""Column index of each counter in /proc/net/dev."""


@dataclass(frozen=True, slots=True)
class MetricsSample:
    """A sample of container metrics by id, taken at monotonic time `at_s`."""

    at_s: float
    metrics: Mapping[str, TaskMetrics]


async def sample_metrics(api: ContainerApi, containers: Sequence[Container], clock: Clock) -> MetricsSample:
    """Sample the metrics of those containers that are running."""
    running = [container.id for container in containers if container.state.pid]
    metrics = await api.containers.client.tasks.metrics(*running) if running else {}
    return MetricsSample(clock.monotonic(), metrics)


def compute_stats(
    container: Container, before: MetricsSample, now: MetricsSample, memory_bytes: int
) -> ContainerFigures:
    """Compute a container's stats from two samples. They are all zero if it is not running.

    Args:
        memory_bytes: the host's memory, reported as the limit of a container that has none.
    """
    found, earlier = now.metrics.get(container.id), before.metrics.get(container.id)
    if found is None:
        return ContainerFigures(id=container.id, name=container.name)
    elapsed_s = now.at_s - before.at_s
    cpu_ns = found.cpu_ns - earlier.cpu_ns if earlier is not None else 0
    on_host = any(joined.target == network.HOST for joined in container.config.task.networks)
    limit = found.memory_limit_bytes
    return ContainerFigures(
        id=container.id,
        name=container.name,
        running=True,
        cpu_ratio=max(0.0, cpu_ns / _NS_PER_S / elapsed_s) if elapsed_s > 0 else 0.0,
        memory_bytes=max(0, found.memory_bytes - found.memory_cache_bytes),
        memory_limit_bytes=min(limit, memory_bytes) if limit else memory_bytes,
        read_bytes=found.read_bytes,
        written_bytes=found.written_bytes,
        pids=found.pids,
        cpu_ns=found.cpu_ns,
        pids_limit=found.pids_limit,
        memory_cache_bytes=min(found.memory_bytes, found.memory_cache_bytes),
        cpu_kernel_ns=found.cpu_kernel_ns,
        cpu_user_ns=found.cpu_user_ns,
        cpu_periods=found.cpu_periods,
        throttled_periods=found.throttled_periods,
        throttled_ns=found.throttled_ns,
        **({} if on_host else read_network_counters(container.state.pid)),
    )


def read_network_counters(pid: int) -> dict[str, int]:
    """Return the traffic counters of a process's network namespace, excluding loopback."""
    try:
        lines = Path(f"/proc/{pid}/net/dev").read_text().splitlines()[2:]
    except OSError:
        return {}
    found = dict.fromkeys(_NET_DEV_COLUMNS, 0)
    for line in lines:
        name, _, rest = line.partition(":")
        counters = rest.split()
        if name.strip() != "lo" and len(counters) > max(_NET_DEV_COLUMNS.values()):
            for counter, column in _NET_DEV_COLUMNS.items():
                found[counter] += int(counters[column])
    return found


@dataclass(frozen=True, slots=True)
class ContainerProcessInfo:
    """A process in a container, with host pids. `started_at` is Unix time."""

    pid: int
    parent_pid: int
    user: str
    started_at: float
    cpu_s: float
    command: str


def read_processes(pids: Sequence[int], now: float) -> list[ContainerProcessInfo]:
    """Read details of the given processes from /proc, skipping those that have exited.

    Args:
        now: Unix time.
    """
    uptime_s = float(Path("/proc/uptime").read_text().split()[0])
    found = (_read_process(pid, now - uptime_s) for pid in sorted(pids))
    return [process for process in found if process is not None]


def _read_process(pid: int, booted_at: float) -> ContainerProcessInfo | None:
    directory = Path(f"/proc/{pid}")
    try:
        text = (directory / "stat").read_text("utf-8", "replace")
        args = (directory / "cmdline").read_bytes().split(b"\0")
        uid = directory.stat().st_uid
    except OSError:
        return None
    head, _, tail = text.rpartition(")")
    fields = tail.split()
    command = b" ".join(args).decode("utf-8", "replace").strip() or f"[{head.partition('(')[2]}]"
    return ContainerProcessInfo(
        pid=pid,
        parent_pid=int(fields[1]),
        user=_user_name(uid),
        started_at=booted_at + int(fields[19]) / _TICKS_PER_S,
        cpu_s=(int(fields[11]) + int(fields[12])) / _TICKS_PER_S,
        command=command,
    )


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
