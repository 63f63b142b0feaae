"""The load of services, summed from the nodes' stats reports. Pure: the time is an argument."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from swarmpy.manager.stats.samples import NodeStatsSample
from swarmpy.model.workload.task import Task

WARM_UP_S: Final = 30.0
"""How long after becoming ready a task may still be using CPU to start."""


@dataclass(slots=True)
class TrafficLoad:
    """A service's traffic through all load balancers and routes. `connections` are those open now."""

    requests_per_s: float = 0.0
    connections: int = 0
    is_active: bool = False


@dataclass(frozen=True, slots=True)
class CpuLoad:
    """A service's CPU use in cores, summed over `tasks` tasks. `is_complete` is false if some tasks were not counted.

    `silent_node_ids` are the nodes that do not report on a task although it is past its warm-up.
    """

    cores: float = 0.0
    tasks: int = 0
    is_complete: bool = False
    silent_node_ids: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class ServiceLoad:
    """A service's measured load. The figures may be up to `period_s` old, and omit nodes that have not reported."""

    traffic: TrafficLoad
    cpu: CpuLoad
    has_ready_task: bool
    all_nodes_reported: bool
    period_s: float


def sum_traffic(samples: Iterable[NodeStatsSample], service_ids: Collection[str]) -> dict[str, TrafficLoad]:
    """Return the traffic of each of these services."""
    loads = {service_id: TrafficLoad() for service_id in service_ids}
    for sample in samples:
        for row in sample.service_traffic:
            if (load := loads.get(row.service_id)) is not None:
                load.requests_per_s += row.requests / sample.report.traffic_s
                load.connections += row.active
                load.is_active |= bool(row.active or row.connections or row.requests or row.errors)
    return loads


class CpuMeter:
    """Sums the CPU use of one service's tasks without the cost of starting them, which is not load.

    A task that is warming up counts for at most the mean CPU use of the warm tasks. Ignoring the task would allow only
    one scale-up per warm-up period. Counting its full use would make each scale-up trigger the next.
    """

    def __init__(self) -> None:
        self._ready_since_s: dict[str, float] = {}  # on this manager's clock; tasks only have their nodes' times

    def measure(self, tasks: Iterable[Task], samples: Mapping[str, NodeStatsSample], now_s: float) -> CpuLoad:
        """Return the CPU use of a service's ready tasks. `samples` are by node ID."""
        ready = [task for task in tasks if task.is_endpoint]
        self._ready_since_s = {task.id: self._ready_since_s.get(task.id, now_s) for task in ready}
        warm: list[float] = []
        warming: list[float] = []
        silent: set[str] = set()
        for task in ready:
            sample = samples.get(task.node_id)
            usage = None if sample is None else sample.report.tasks.get(task.id)
            if sample is None or usage is None or usage.cpu_cores is None:
                if now_s - self._ready_since_s[task.id] >= WARM_UP_S:
                    silent.add(task.node_id)
                continue
            age_s = sample.received_s - self._ready_since_s[task.id]
            if age_s >= WARM_UP_S:
                warm.append(usage.cpu_cores)
            # Count a sample only if its whole period came after the task became ready. Before that, other tasks served
            # this task's share of the load, which could then be counted twice.
            elif age_s >= sample.report.period_s:
                warming.append(usage.cpu_cores)
        if not warm:
            return CpuLoad(silent_node_ids=frozenset(silent))
        mean = fmean(warm)
        cores = sum(warm) + sum(min(usage, mean) for usage in warming)
        return CpuLoad(cores, len(warm) + len(warming), len(warm) == len(ready), frozenset(silent))
