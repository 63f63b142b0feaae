"""Made-up resource counters and traffic for the tasks of a simulated worker."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterable
from typing import Final

from swarmpy.model.reports.stats_report import MIN_PERIOD_S, DiskSample, Traffic
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.session.stats.counters import ResourceCounters
from swarmpy.worker.session.stats.machine import HostUsageSample
from swarmpy.worker.session.stats.sampler import NodeUsageSample
from swarmpy.worker.task.runner import TaskRunner

TASK_CORES: Final = 0.125
_DISK: Final = DiskSample(path="/var/lib/swarmpy", used_bytes=10**10, total_bytes=10**11)


def _reading(task_ids: Iterable[str], at_s: float) -> NodeUsageSample:
    moved_bytes = int(at_s * 1000)
    counters = ResourceCounters(at_s * TASK_CORES, 50 * 10**6, moved_bytes, moved_bytes, moved_bytes, moved_bytes)
    return NodeUsageSample(
        at_s, HostUsageSample(counters, 8, 16 * 10**9), _DISK, dict.fromkeys(task_ids, counters), 0.0
    )


def _traffic(tasks: Iterable[tuple[str, str]]) -> tuple[Traffic, ...]:
    """Return a row for each (service id, task id), and one for each of their services."""
    counts = Counter(tasks)
    counts.update((service_id, "") for service_id, _ in list(counts))
    return tuple(
        Traffic(service_id=service_id, task_id=task_id, active=count, connections=count, requests=50 * count)
        for (service_id, task_id), count in counts.items()
    )


class SimulatedUsage:
    """The inputs of a real `StatsSampler`, which waits until `enabled` is set. Every task gets requests."""

    def __init__(self, runner: TaskRunner, clock: Clock, rng: random.Random) -> None:
        self._runner, self._clock, self._rng = runner, clock, rng
        self.enabled = asyncio.Event()

    async def read(self) -> NodeUsageSample:
        return _reading((task.id for task in self._tasks()), self._clock.monotonic())

    async def take_traffic(self) -> tuple[Traffic, ...]:
        if not self.enabled.is_set():
            await self.enabled.wait()
            await self._clock.sleep(self._rng.uniform(0, MIN_PERIOD_S))  # real nodes are not in step
        return _traffic((task.service_id, task.id) for task in self._tasks())

    def _tasks(self) -> list[Assignment]:
        return list(self._runner.assignments.values())
