"""The choice of a service's replica count. Pure: the load and the time are arguments.

The count follows from the total load and the target for one task, never from the present count. Tasks that are
starting, failing or being replaced therefore cannot make it run away.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from swarmpy.manager.autoscaler.load import CpuLoad, ServiceLoad, TrafficLoad
from swarmpy.manager.policy.update_policy import IN_PROGRESS
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.workload.service import Service
from swarmpy.util.units import format_duration

TOLERANCE: Final = 0.1
"""How far the load may exceed the target before replicas are added."""
SATURATION: Final = 0.9
"""Tasks that use at least this fraction of their CPU limit count as throttled: their CPU use understates the load."""
_ROUNDING_ERROR: Final = 1e-9


class ReplicaChange(NamedTuple):
    """A new replica count (0 makes the service idle), and a text that shows how it was calculated."""

    replicas: int
    reason: str


class _TasksNeeded(NamedTuple):
    """The fractional number of tasks needed to keep one kind of load at its per-task target."""

    tasks: float
    arithmetic: str

    @property
    def replicas(self) -> int:
        return math.ceil(self.tasks - _ROUNDING_ERROR)


class ServiceScaler:
    """Decides the replica count of one autoscaled service. Times are monotonic.

    It removes tasks only after it has seen the load for the whole scale-down window, so a new leader or a gap in the
    reports starts the wait again.
    """

    def __init__(self, now_s: float) -> None:
        self._measured_since_s = self._active_s = now_s
        self._spec_revision = 0
        self._peaks: deque[tuple[float, _TasksNeeded]] = (
            deque()
        )  # each estimate that is higher than all later ones, with its time, oldest first

    def decide(self, service: Service, load: ServiceLoad, now_s: float) -> ReplicaChange | None:
        """Record the current load, and return the change that it calls for, if any."""
        policy = service.spec.autoscaling
        assert policy is not None, "only services with a policy have a scaler"
        if service.is_idle:
            return self.wake(service, now_s) if load.traffic.is_active else None
        is_updating = service.update_status.state in IN_PROGRESS
        # A service that cannot start is not scaled to zero, so that its failure is noticed before a client needs it.
        is_busy = load.traffic.is_active or is_updating or not load.has_ready_task or not load.all_nodes_reported
        if is_busy or service.spec_revision != self._spec_revision:
            self._active_s, self._spec_revision = now_s, service.spec_revision
        idle_after_s = max(policy.idle_after_s, 2 * load.period_s)
        if service.scales_to_zero and now_s - self._active_s >= idle_after_s:
            return ReplicaChange(0, f"no traffic for {format_duration(idle_after_s)}")
        current, need = service.desired_replicas, max(_needs(service, policy, load.traffic, load.cpu), default=None)
        if need is None or _has_gap(policy, load):
            self._measured_since_s = math.inf
        else:
            self._measured_since_s = min(self._measured_since_s, now_s)
        if need is None or (is_updating and not load.has_ready_task):  # more tasks would not help the waiting clients
            return None
        window_s = policy.scale_down_after_s
        peak = self._record(need, now_s, window_s)
        if need.tasks > current * (1 + TOLERANCE) and current < policy.max_replicas:
            return _bounded(policy, need, need.arithmetic)
        is_measured = now_s - self._measured_since_s >= window_s and (load.cpu.is_complete or not policy.cpu_ratio)
        if is_measured and not is_updating and policy.clamp(peak.replicas) < current:
            return _bounded(policy, peak, f"peak of the last {format_duration(window_s)}: {peak.arithmetic}")
        return None

    def wake(self, service: Service, now_s: float) -> ReplicaChange | None:
        """Record that a client is waiting, and return the change that starts the service if it is idle."""
        self._active_s = now_s
        policy = service.spec.autoscaling
        if policy is None or not service.is_idle:
            return None
        self._peaks.clear()
        return ReplicaChange(
            policy.clamp(1) if policy.has_targets else service.spec.mode.replicas, "a client is waiting"
        )

    def _record(self, need: _TasksNeeded, now_s: float, window_s: float) -> _TasksNeeded:
        """Record how many tasks are needed now, and return the highest such estimate of the last `window_s` seconds."""
        while self._peaks and self._peaks[-1][1].replicas <= need.replicas:
            self._peaks.pop()
        self._peaks.append((now_s, need))
        while self._peaks[0][0] < now_s - window_s:
            self._peaks.popleft()
        return self._peaks[0][1]


def _has_gap(policy: AutoscalingPolicy, load: ServiceLoad) -> bool:
    """Return whether the demand is unknown: a node does not report, or no task is ready to serve it."""
    lacks_traffic = policy.counts_traffic and not load.all_nodes_reported
    return lacks_traffic or bool(load.cpu.silent_node_ids) or not load.has_ready_task


def _needs(service: Service, policy: AutoscalingPolicy, traffic: TrafficLoad, cpu: CpuLoad) -> Iterator[_TasksNeeded]:
    if policy.requests_per_s:
        yield _divide(traffic.requests_per_s, policy.requests_per_s, f"{traffic.requests_per_s:.1f} requests/s")
    if policy.connections:
        yield _divide(traffic.connections, policy.connections, f"{traffic.connections} connections")
    task = service.spec.task
    limit, share = task.limits.nano_cpus / 1e9, (task.reservations.nano_cpus or task.limits.nano_cpus) / 1e9
    if target := policy.cpu_ratio * share:
        is_throttled = bool(limit) and cpu.cores > max(SATURATION * limit, target) * cpu.tasks
        tasks = cpu.cores * (2 if is_throttled else 1) / target
        used = f"{cpu.cores:.2f} CPUs{' x 2 (tasks are at their limit)' if is_throttled else ''}"
        yield _TasksNeeded(tasks, f"{used} / {target:.3g} per task = {tasks:.1f}")


def _divide(total: float, target: float, description: str) -> _TasksNeeded:
    return _TasksNeeded(total / target, f"{description} / {target:g} per task = {total / target:.1f}")


def _bounded(policy: AutoscalingPolicy, need: _TasksNeeded, reason: str) -> ReplicaChange:
    replicas = policy.clamp(need.replicas)
    if replicas != need.replicas:
        reason += f"; the {'maximum' if replicas < need.replicas else 'minimum'} is {replicas}"
    return ReplicaChange(replicas, reason)
