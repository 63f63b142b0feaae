"""Probes of a task's ports until it listens on them. They decide the readiness of a task that has no checks."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Final

from swarmpy.model.networking.endpoints import HostPort, SmokeTest, TargetPort
from swarmpy.model.spec.container import HealthState
from swarmpy.util.clock import Clock
from swarmpy.worker.health.checks import HealthCheckConfig
from swarmpy.worker.health.other_listeners import describe_listeners, may_still_open
from swarmpy.worker.health.port_wait import ListeningPortTracker
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.task.smoke_tester import SmokeTester
from swarmpy.worker.task.task_prober import TaskProber
from swarmpy.worker.task.tracked_task import TrackedTask

_IN_PROBATION: Final = "listening, and gets traffic once it has stayed up for a few seconds"


class PortMonitor:
    """Finds a task's closed ports, and starts its smoke test once the tested port is open.

    `publish` reports a task's readiness after its `TaskHealth` has changed.
    """

    def __init__(
        self, prober: TaskProber, smoke_tester: SmokeTester, clock: Clock, publish: Callable[[TrackedTask], None]
    ) -> None:
        self._prober, self._smoke_tester, self._clock, self._publish = prober, smoke_tester, clock, publish

    def watch_readiness(self, tracked: TrackedTask, check: HealthCheckConfig) -> Coroutine[None, None, None]:
        """Mark a new task's ports as closed now. Return the coroutine that makes it ready once they are open."""
        ports = tuple(dict.fromkeys(port.target_port for port in check.ports))
        if not tracked.health.ready and not tracked.health.closed_ports:  # new, or started by an earlier release
            tracked.health.closed_ports = ports
        wait = ListeningPortTracker(
            ports, tracked.health.closed_ports, self._clock.monotonic(), ready=tracked.health.ready
        )
        return self._wait_for_ports(tracked, check, wait)

    async def _wait_for_ports(self, tracked: TrackedTask, check: HealthCheckConfig, wait: ListeningPortTracker) -> None:
        """Probe the closed ports until each has a listener, and update the task's readiness after each probe."""
        while wait.closed or not wait.ready:
            output = await self._probe_ports(tracked, check, wait)
            if wait.ready and (due := _due_smoke_test(tracked, wait)):
                tracked.health.closed_ports = (*wait.closed, due[1].target_port)
                await self._smoke_tester.run(tracked, *due, has_check=False)
            # A task whose ports are all open may have to stay up for a probation period before it is ready. Until then
            # its ports are still reported as closed, so it gets no traffic, but its DNS names resolve.
            if wait.closed or wait.ready:
                tracked.health.closed_ports = wait.closed
            verdict = HealthState.HEALTHY if wait.ready else HealthState.STARTING
            tracked.health.record_readiness(verdict, output or _IN_PROBATION)
            self._publish(tracked)
            if wait.closed or not wait.ready:
                await self._clock.sleep(wait.next_delay_s())

    async def report_closed_ports(self, tracked: TrackedTask, check: HealthCheckConfig) -> None:
        """Probe the ports of a task whose own checks have passed, until each has a listener."""
        ports = tuple(dict.fromkeys(port.target_port for port in check.ports))
        wait = ListeningPortTracker(ports, ports, self._clock.monotonic(), ready=True)
        while wait.closed or tracked.health.awaits_smoke_test:
            await self._probe_ports(tracked, check, wait)
            if due := _due_smoke_test(tracked, wait):
                await self._smoke_tester.run(tracked, *due, has_check=True)
            tracked.health.closed_ports, tracked.health.awaits_smoke_test = wait.closed, False
            self._publish(tracked)
            if wait.closed:
                await self._clock.sleep(wait.next_delay_s())

    async def _probe_ports(self, tracked: TrackedTask, check: HealthCheckConfig, wait: ListeningPortTracker) -> str:
        """Probe the closed ports once, record the result in `wait`, and return the probe's output."""
        closed = frozenset(wait.closed)
        result = ProbeResult(True)
        explain = wait.take_explanation_turn(self._clock.monotonic())
        if closed:
            ports = tuple(port for port in check.ports if port.target_port in closed)
            result = await self._prober.probe(tracked, replace(check, ports=ports, explain=explain))
        # If the task has a health or readiness check, a port counts as closed only if it refuses the connection. A
        # timeout proves nothing, since a firewall may drop the probe.
        found = closed - result.refused if tracked.health.has_checks else result.listening
        wait.record(closed if result.passed else found, tracked.assignment.port_history, self._clock.monotonic())
        if explain or not wait.closed:
            history, own = tracked.assignment.port_history, (*check.ports, *tracked.status.host_ports)
            test = history.smoke_test if history is not None else None
            if test is not None and test.scheme and TargetPort(test.port) in wait.closed:
                # The port of an HTTP route is closed. Report listeners on the task's other target ports too.
                own = tuple(port for port in own if port.target_port in wait.closed)
            tracked.health.other_listeners = describe_listeners(result.listeners, own, wait.closed)
            tracked.health.may_still_open = may_still_open(
                result.listeners, wait.closed, check.exposed, is_initializing=tracked.status.is_initializing
            )
        return result.output


def _due_smoke_test(tracked: TrackedTask, wait: ListeningPortTracker) -> tuple[SmokeTest, HostPort] | None:
    """Return the task's smoke test if the tested port is open, else None. The task may just be slow to start."""
    test = tracked.health.smoke_test
    return test if test and test[1].target_port not in wait.closed else None
