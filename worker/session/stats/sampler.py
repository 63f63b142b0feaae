"""The sampler that turns readings of the machine, its tasks and its load balancer into reports for the leader."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.model.networking.ping import PeerFault
from swarmpy.model.reports.stats_report import (
    MAX_PERIOD_S,
    MAX_ROWS,
    DiskSample,
    RouteSample,
    StatsReport,
    Traffic,
    round_period_s,
)
from swarmpy.model.states import Runtime
from swarmpy.util.clock import Clock
from swarmpy.worker.executor.plan import has_own_network
from swarmpy.worker.session.stats.counters import AT_START, UNKNOWN, ResourceCounters, compute_rates
from swarmpy.worker.session.stats.machine import HostUsageSample, read_fullest_disk, read_machine
from swarmpy.worker.session.stats.tasks import SampledTask, TaskUsageReader
from swarmpy.worker.task.runner import TaskRunner

log = structlog.get_logger()

MAX_CPU_SHARE: Final = 0.01
"""The share of one core that sampling may use. A node with many tasks or processes samples less often."""
_MAX_INLINE_TASKS: Final = 50
"""A report of up to this many tasks is built on the event loop, because waking a thread would cost more."""


@dataclass(frozen=True, slots=True)
class NodeUsageSample:
    """All counters at monotonic time `at_s`. Tasks that could not be read are `UNKNOWN`. `cost_s` is CPU time."""

    at_s: float
    machine: HostUsageSample
    disk: DiskSample | None
    tasks: dict[str, ResourceCounters]
    cost_s: float


class NodeUsageReader:
    """Reads the counters of this machine and of its service tasks, in a thread.

    Args:
        cgroups: returns the directories of a task's cgroups.
        data_directories: where the node stores data; the fullest of their file systems is reported.
    """

    def __init__(
        self,
        runner: TaskRunner,
        cgroups: Callable[[str], Sequence[Path]],
        data_directories: Sequence[Path],
        clock: Clock,
    ) -> None:
        self._runner = runner
        self._tasks = TaskUsageReader(cgroups, "/proc")
        self._data_directories = data_directories
        self._clock = clock
        self._running: asyncio.Future[NodeUsageSample] | None = None

    async def read(self) -> NodeUsageSample:
        """Return the current counters.

        A cancelled call leaves its thread running, and the next call waits for it. Otherwise a hung disk would occupy
        one more thread with every session.
        """
        if self._running is not None:
            await asyncio.wait([self._running])
        self._running = asyncio.get_running_loop().run_in_executor(None, self._read, self._live_tasks()[:MAX_ROWS])
        return await asyncio.shield(self._running)

    def _live_tasks(self) -> list[SampledTask]:
        tasks = []
        for task in self._runner.assignments.values():
            status = self._runner.status(task.id)
            if status is not None and status.pid and not status.state.is_stopped:
                spec = task.version.task
                is_container = spec.runtime is Runtime.CONTAINER
                # A container without networks is on the default bridge; a process without any is on the host's.
                is_isolated = has_own_network(task) or (is_container and not spec.networks)
                tasks.append(SampledTask(task.id, status.pid, is_container, is_isolated))
        return tasks

    def _read(self, tasks: Sequence[SampledTask]) -> NodeUsageSample:
        at_s, started_s = self._clock.monotonic(), time.thread_time()
        machine, disk = read_machine("/proc", "/sys"), read_fullest_disk(self._data_directories)
        counters = dict.fromkeys((task.id for task in tasks), UNKNOWN) | self._tasks.read(tasks)
        return NodeUsageSample(at_s, machine, disk, counters, time.thread_time() - started_s)


def build_report(before: NodeUsageSample, now: NodeUsageSample, period_s: float) -> StatsReport:
    """Return the resource usage between two readings, without load balancer traffic.

    A task that appears only in `now` is assumed to have started between the readings.
    """
    elapsed_s = now.at_s - before.at_s
    return StatsReport(
        period_s=period_s,
        machine=compute_rates(before.machine.counters, now.machine.counters, elapsed_s),
        cpu_count=now.machine.cpu_count,
        memory_total_bytes=now.machine.memory_total_bytes,
        disk=now.disk,
        tasks={
            task_id: compute_rates(before.tasks.get(task_id, AT_START), counters, elapsed_s)
            for task_id, counters in now.tasks.items()
            if counters != UNKNOWN
        },
    )


def limit_traffic(rows: Sequence[Traffic]) -> tuple[Traffic, ...]:
    """Return at most `MAX_ROWS` rows. Prefer per-service rows, and then the per-task rows with the most errors."""
    if len(rows) > MAX_ROWS:
        rows = sorted(rows, key=lambda row: (bool(row.task_id), -row.errors, -row.requests))[:MAX_ROWS]
    return tuple(rows)


async def _no_routes() -> None:
    return None


class StatsSampler:
    """Produces a node's periodic resource usage reports for the leader.

    Args:
        read: returns the current counters.
        take_traffic: returns the load balancer's counts since the previous call, or None if they are unavailable.
        take_routes: like `take_traffic`, for the response counts of each route.
        peer_faults: returns the broken and the lossy paths to other nodes, or None if they are unknown.
        add_causes: adds the causes of a disk or memory shortage to a report, and also the tasks' unsaved files.
    """

    def __init__(
        self,
        read: Callable[[], Awaitable[NodeUsageSample]],
        take_traffic: Callable[[], Awaitable[Sequence[Traffic] | None]],
        clock: Clock,
        take_routes: Callable[[], Awaitable[RouteSample | None]] = _no_routes,
        peer_faults: Callable[[], tuple[PeerFault, ...] | None] = lambda: None,
        add_causes: Callable[[StatsReport], StatsReport] = lambda report: report,
    ) -> None:
        self._read = read
        self._take_traffic = take_traffic
        self._take_routes = take_routes
        self._peer_faults = peer_faults
        self._add_causes = add_causes
        self._clock = clock

    async def run(self, requested_period_s: Callable[[], float], send: Callable[[bytes], Awaitable[None]]) -> None:
        """Send encoded reports until cancelled. A failure is logged and pauses sampling, not the caller's session."""
        while True:
            try:
                await self._report(requested_period_s, send)
            except (OSError, ValueError, IndexError) as error:  # no file descriptors, or an unknown kernel file format
                log.error("stats_sampling_failed", exc_info=error)
            await self._clock.sleep(MAX_PERIOD_S)

    async def _report(self, requested_period_s: Callable[[], float], send: Callable[[bytes], Awaitable[None]]) -> None:
        # Discard the first counts, which cover an unknown period, possibly under another leader.
        await self._take_traffic()
        await self._take_routes()
        traffic_since_s = self._clock.monotonic()
        before = await self._read()
        period_s = round_period_s(requested_period_s())
        while True:
            await self._clock.sleep(period_s)
            now = await self._read()
            # Use the lower CPU cost of the last two readings, so that one slow reading does not lengthen the period.
            period_s = round_period_s(max(requested_period_s(), min(before.cost_s, now.cost_s) / MAX_CPU_SHARE))
            build, before = partial(build_report, before, now, period_s), now
            report = await asyncio.to_thread(build) if len(now.tasks) > _MAX_INLINE_TASKS else build()
            if (traffic := await self._take_traffic()) is not None:
                elapsed_s = self._clock.monotonic() - traffic_since_s
                traffic_since_s += elapsed_s
                report = msgspec.structs.replace(report, traffic=limit_traffic(traffic), traffic_s=elapsed_s)
            report = msgspec.structs.replace(report, routes=await self._take_routes())
            if (faults := self._peer_faults()) is not None:
                broken = tuple(fault for fault in faults if not fault.loss)
                lossy = tuple(fault for fault in faults if fault.loss)
                report = msgspec.structs.replace(report, peer_faults=broken, lossy_peers=lossy)
            report = self._add_causes(report)
            await send(msgspec.msgpack.encode(msgspec.structs.replace(report, sent_at=self._clock.now())))
