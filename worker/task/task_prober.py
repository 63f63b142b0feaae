"""Probes of a running task through its executor, repeated until a result says something about the task."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import Clock
from swarmpy.worker.executor.protocol import Executor
from swarmpy.worker.health.checks import HealthCheckConfig, with_host_ports
from swarmpy.worker.health.probe import NOT_RUN_PREFIX, ProbeResult, not_run_result
from swarmpy.worker.task.error_boundary import error_boundary
from swarmpy.worker.task.operations import TaskOperations
from swarmpy.worker.task.tracked_task import TrackedTask

UNAVAILABLE_RETRY_DELAY_S: Final = 0.5
"""Delay before retrying a probe when the executor was unavailable."""


class TaskProber:
    """Sends the probes of health checks, readiness checks, port checks and smoke tests."""

    def __init__(self, operations: TaskOperations, clock: Clock) -> None:
        self._operations, self._clock = operations, clock

    async def probe(self, tracked: TrackedTask, check: HealthCheckConfig, *, is_health: bool = False) -> ProbeResult:
        """Probe the task's host ports, and probe again if it turns out to listen on different ones."""
        result = await self._probe_with_retry(tracked, with_host_ports(check, tracked.status.host_ports), is_health)
        if result.ports:
            self._operations.publish(tracked, host_ports=result.ports)
            result = await self._probe_with_retry(tracked, with_host_ports(check, result.ports), is_health)
        return result

    async def _probe_with_retry(self, tracked: TrackedTask, check: HealthCheckConfig, is_health: bool) -> ProbeResult:
        """Probe until a result counts. It never does if the executor was unavailable or the task was paused.

        Under a health policy, neither does any health check that the node has kept from running.
        """
        while True:
            thawed = tracked.thawed
            if thawed is not None:
                await thawed.wait()
            result, is_unavailable = await _probe_once(self._operations.required_executor(tracked), tracked, check)
            is_excused = result.is_nodes_fault and is_health and tracked.assignment.health is not None
            if is_excused:
                tracked.health.node_fault = result.output.removeprefix(NOT_RUN_PREFIX)
            if is_excused or is_unavailable:
                await self._clock.sleep(UNAVAILABLE_RETRY_DELAY_S if is_unavailable else check.start_interval_s)
            elif result.passed or tracked.thawed is thawed:
                return result


async def _probe_once(executor: Executor, tracked: TrackedTask, check: HealthCheckConfig) -> tuple[ProbeResult, bool]:
    """Probe once. Return the result, and whether the executor was unavailable."""
    try:
        with error_boundary(f"check task {tracked.id}"):
            return await executor.probe(tracked.assignment, tracked.status.host_ports, check), False
    except SwarmError as error:
        return not_run_result(error.message, is_nodes_fault=True), error.code is Code.UNAVAILABLE
