"""Health and readiness monitoring for running tasks, which updates their state with the results."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Final

import structlog

from swarmpy import legacy_messages
from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError
from swarmpy.model.container import CheckResult, HealthState
from swarmpy.model.endpoints import HostPort, SmokeTest, TargetPort
from swarmpy.model.smoke_test import SmokeTestResult, compare_statuses
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.protocol import Executor
from swarmpy.worker.health import smoke_test
from swarmpy.worker.health.check_runner import CheckRunner
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, with_host_ports
from swarmpy.worker.health.other_listeners import describe_listeners, may_still_open
from swarmpy.worker.health.port_wait import ListeningPortTracker
from swarmpy.worker.health.probe import HealthCheckStateMachine, ProbeResult, run_probe_loop
from swarmpy.worker.task.error_boundary import error_boundary
from swarmpy.worker.task.operations import TaskOperations
from swarmpy.worker.task.state import Process
from swarmpy.worker.task.tracked_task import TrackedTask

RETRY_DELAY_S: Final = 5.0
"""Initial delay before retrying to read a task's check configuration. It doubles on each failure."""

_MAX_RETRY_DELAY_S: Final = 600.0
UNAVAILABLE_RETRY_DELAY_S: Final = 0.5
"""Delay before retrying a probe when the executor was unavailable."""

_QUIET_START_S: Final = 3.0
"""Most checks fail for a moment after the start, which is not worth a report."""

_IN_PROBATION: Final = "listening, and gets traffic once it has stayed up for a few seconds"
_log = structlog.get_logger()


class HealthMonitor:
    """Starts and stops the health and readiness monitors of tasks. Set `group` before the first `watch`."""

    def __init__(
        self,
        operations: TaskOperations,
        clock: Clock,
        poke: Callable[[TrackedTask], None],
        on_health: Callable[[Assignment, HealthState], None],
    ) -> None:
        self._operations = operations
        self._clock = clock
        self._poke = poke
        self.group: asyncio.TaskGroup | None = None
        self._on_health = on_health

    def watch(self, tracked: TrackedTask, *, again_s: float = RETRY_DELAY_S) -> None:
        """Start probing a running task. A task without checks is healthy and ready immediately.

        Args:
            again_s: delay before retrying if the task's check configuration cannot be read.
        """
        if tracked.stop.failure:
            self._publish(tracked)
            return
        executor = self._operations.required_executor(tracked)
        try:
            with error_boundary(f"read the checks of task {tracked.id}"):
                plan = executor.health_plan(tracked.assignment, tracked.status.host_ports)
        except SwarmError as error:
            _log.warning("health_checks_postponed", task=tracked.id, error=error.message)
            self._spawn(tracked, self._watch_later(tracked, again_s))
            return
        health = tracked.health
        health.has_passed |= plan.health is None
        health.ready |= plan.readiness is None
        test = None if tracked.status.ready else tracked.assignment.smoke_test
        health.smoke_test = (test, port) if test and (port := plan.tcp_port(test.port)) else None
        health.awaits_smoke_test = health.smoke_test is not None and not (plan.readiness and plan.readiness.inferred)
        if plan.health is not None:
            self._start_health_check(tracked, plan.health)
        if plan.readiness is not None and plan.readiness.inferred:
            self._start_port_monitor(tracked, plan.readiness)
        elif plan.readiness is not None:
            machine = HealthCheckStateMachine(plan.readiness, self._clock.monotonic(), passed=health.ready)
            probe = self._runner(tracked, plan.readiness).run
            self._spawn(tracked, run_probe_loop(machine, probe, self._clock, partial(self._on_readiness, tracked)))
        health.has_checks, health.port_check = plan.ports is not None, plan.ports
        if health.awaits_smoke_test and plan.ports is None:
            health.port_check = HealthCheckConfig(HealthCheckKind.TCP)
        self._start_port_check_if_due(tracked)

    def _runner(self, tracked: TrackedTask, check: HealthCheckConfig) -> CheckRunner:
        return CheckRunner(check, partial(self._probe, tracked), lambda: tracked.assignment.check_context)

    def _spawn(self, tracked: TrackedTask, monitor: Coroutine[None, None, None]) -> None:
        assert self.group is not None, "monitors run while the runner does"
        tracked.health.monitors += (self.group.create_task(monitor),)

    async def _watch_later(self, tracked: TrackedTask, delay_s: float) -> None:
        await self._clock.sleep(delay_s)
        self.watch(tracked, again_s=min(2 * delay_s, _MAX_RETRY_DELAY_S))
        self._publish(tracked)

    def stop_watching(self, tracked: TrackedTask) -> None:
        """Stop probing a task that has exited or is stopping, since its checks would fail."""
        for monitor in tracked.health.monitors:
            monitor.cancel()
        tracked.health.monitors, tracked.health.port_check = (), None

    def _start_health_check(self, tracked: TrackedTask, check: HealthCheckConfig) -> None:
        machine = HealthCheckStateMachine(check, self._clock.monotonic(), passed=tracked.health.has_passed)
        log = tracked.health.log
        log.health = machine.verdict
        runner = self._runner(tracked, check)

        async def run_probe() -> ProbeResult:
            started_at = self._clock.now()
            result = await runner.run()
            log.add(CheckResult(started_at, self._clock.now(), result.exit_code, result.output))
            machine.is_lenient = tracked.is_in_first_start(self._clock.now())
            return result

        def report(verdict: HealthState, output: str) -> None:
            log.failures = machine.failures
            self._on_health_verdict(tracked, verdict, output)

        self._spawn(tracked, run_probe_loop(machine, run_probe, self._clock, report))

    def _start_port_monitor(self, tracked: TrackedTask, check: HealthCheckConfig) -> None:
        ports = tuple(dict.fromkeys(port.target_port for port in check.ports))
        if not tracked.health.ready and not tracked.health.closed_ports:  # new, or started by an earlier release
            tracked.health.closed_ports = ports
        wait = ListeningPortTracker(
            ports, tracked.health.closed_ports, self._clock.monotonic(), ready=tracked.health.ready
        )
        self._spawn(tracked, self._watch_ports(tracked, check, wait))

    async def _watch_ports(self, tracked: TrackedTask, check: HealthCheckConfig, wait: ListeningPortTracker) -> None:
        """Probe the closed ports until each has a listener, and update the task's readiness after each probe."""
        while wait.closed or not wait.ready:
            output = await self._probe_ports(tracked, check, wait)
            if wait.ready and (due := _due_smoke_test(tracked, wait)):
                tracked.health.closed_ports = (*wait.closed, due[1].target_port)
                await self._pass_smoke_test(tracked, *due, has_check=False)
            # A task whose ports are all open may have to stay up for a probation period before it is ready. Until then
            # its ports are still reported as closed, so it gets no traffic, but its DNS names resolve.
            if wait.closed or wait.ready:
                tracked.health.closed_ports = wait.closed
            verdict = HealthState.HEALTHY if wait.ready else HealthState.STARTING
            self._on_readiness(tracked, verdict, output or _IN_PROBATION)
            if wait.closed or not wait.ready:
                await self._clock.sleep(wait.next_delay_s())

    async def _pass_smoke_test(self, tracked: TrackedTask, test: SmokeTest, port: HostPort, *, has_check: bool) -> None:
        """Return once the task passes its smoke test. Until then, report why it fails."""
        probed = tracked.status.previous_http_status
        previous = probed if probed > 0 else test.previous_status  # the old task may have stopped, or been too busy
        request = smoke_test.smoke_test_request(test, port, previous)
        while test.is_http or previous > 0:
            result = await self._probe(tracked, request)
            status = smoke_test.status_of(result)
            self._operations.publish(tracked, save=False, http_status=status, previous_http_status=previous)
            only_warns = (tracked.assignment.smoke_test or test).only_warns
            if only_warns or compare_statuses(previous, status, has_check=has_check) is not SmokeTestResult.FAIL:
                break
            tracked.health.smoke_test_failure = smoke_test.describe_failure(test, previous, result)
            self._publish(tracked)
            await self._clock.sleep(smoke_test.RETRY_DELAY_S)
        tracked.health.smoke_test, tracked.health.smoke_test_failure = None, ""

    def _start_port_check_if_due(self, tracked: TrackedTask) -> None:
        """Start probing a task's ports once its health and readiness checks have passed.

        Those checks may have used only loopback, so they do not prove that the ports are reachable.
        """
        check = tracked.health.port_check
        if check is not None and tracked.health.has_passed and tracked.health.ready:
            tracked.health.port_check = None
            self._spawn(tracked, self._report_closed_ports(tracked, check))

    async def _report_closed_ports(self, tracked: TrackedTask, check: HealthCheckConfig) -> None:
        ports = tuple(dict.fromkeys(port.target_port for port in check.ports))
        wait = ListeningPortTracker(ports, ports, self._clock.monotonic(), ready=True)
        while wait.closed or tracked.health.awaits_smoke_test:
            await self._probe_ports(tracked, check, wait)
            if due := _due_smoke_test(tracked, wait):
                await self._pass_smoke_test(tracked, *due, has_check=True)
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
            result = await self._probe(tracked, replace(check, ports=ports, explain=explain))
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

    async def _probe(self, tracked: TrackedTask, check: HealthCheckConfig) -> ProbeResult:
        """Probe the task's host ports, and probe again if it turns out to listen on different ones."""
        result = await self._probe_with_retry(tracked, with_host_ports(check, tracked.status.host_ports))
        if result.ports:
            self._operations.publish(tracked, host_ports=result.ports)
            result = await self._probe_with_retry(tracked, with_host_ports(check, result.ports))
        return result

    async def _probe_with_retry(self, tracked: TrackedTask, check: HealthCheckConfig) -> ProbeResult:
        """Probe until there is a valid result. Retry if the executor was unavailable or the task was paused."""
        while True:
            thawed = tracked.thawed
            if thawed is not None:
                await thawed.wait()
            result = await _probe_once(self._operations.required_executor(tracked), tracked, check)
            if result is None:
                await self._clock.sleep(UNAVAILABLE_RETRY_DELAY_S)
            elif result.passed or tracked.thawed is thawed:
                return result

    def _on_health_verdict(self, tracked: TrackedTask, verdict: HealthState, output: str) -> None:
        health = tracked.health
        before, health.log.health = health.log.health, verdict
        if verdict is HealthState.HEALTHY:
            health.has_passed = True
            health.ready |= tracked.assignment.local and before is HealthState.UNHEALTHY
        elif verdict is HealthState.UNHEALTHY:
            failure, health.ready = output or "the health check failed", False
            health.not_ready_reason, health.reason = legacy_messages.UNHEALTHY_PREFIX + failure, Reason.UNHEALTHY
            if not tracked.assignment.local:  # an unhealthy standalone container is only reported
                self._operations.stop_as_unhealthy(tracked, failure)
        else:
            health.not_ready_reason, health.reason = f"not healthy yet: {output}", Reason.NOT_HEALTHY_YET
            self._publish_slow_start(tracked)
        self._publish(tracked)
        if verdict is not before:
            self._on_health(tracked.assignment, verdict)

    def _publish_slow_start(self, tracked: TrackedTask) -> None:
        """Report the output of a check that has not passed yet. Managers that send no context would not mask it."""
        status, health = tracked.status, tracked.health
        is_slow = status.state is TaskState.STARTING and abs(self._clock.now() - status.at) >= _QUIET_START_S
        if is_slow and tracked.assignment.check_context is not None:
            problem, reason = health.not_ready_reason, health.reason.value
            self._operations.publish(tracked, save=False, not_ready_reason=problem, reason=reason)

    def _on_readiness(self, tracked: TrackedTask, verdict: HealthState, output: str) -> None:
        tracked.health.ready = verdict is HealthState.HEALTHY and not tracked.health.is_unhealthy
        tracked.health.not_ready_reason, tracked.health.reason = "" if tracked.health.ready else output, Reason.NONE
        self._publish(tracked)

    def _publish(self, tracked: TrackedTask) -> None:
        if tracked.process is not Process.RUNNING:
            return
        if tracked.status.state == TaskState.RUNNING or (tracked.assignment.local and tracked.health.is_unhealthy):
            self._operations.publish_running(tracked)
        self._start_port_check_if_due(tracked)
        self._poke(tracked)


def _due_smoke_test(tracked: TrackedTask, wait: ListeningPortTracker) -> tuple[SmokeTest, HostPort] | None:
    """Return the task's smoke test if the tested port is open, else None. The task may just be slow to start."""
    test = tracked.health.smoke_test
    return test if test and test[1].target_port not in wait.closed else None


async def _probe_once(executor: Executor, tracked: TrackedTask, check: HealthCheckConfig) -> ProbeResult | None:
    """Probe once. Return None if the executor is unavailable; any other error counts as a failed check."""
    try:
        with error_boundary(f"check task {tracked.id}"):
            return await executor.probe(tracked.assignment, tracked.status.host_ports, check)
    except SwarmError as error:
        if error.code is Code.UNAVAILABLE:
            return None
        return ProbeResult(False, f"the check could not be run: {error.message}")
