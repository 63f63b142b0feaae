"""Health, readiness and primary checks of running tasks, which update their state with the results.

`port_monitor.py` probes their ports, and `smoke_tester.py` runs their smoke tests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.spec.container import CheckResult, HealthState
from swarmpy.model.states import HealthAction, TaskState
from swarmpy.model.workload.health_policy import (
    admits_other_tasks,
    decide_missing_program,
    decide_unhealthy,
    recovery_time_s,
)
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.health.check_runner import CheckRunner
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import HealthCheckStateMachine, OutputThrottle, ProbeResult, run_probe_loop
from swarmpy.worker.task.error_boundary import error_boundary
from swarmpy.worker.task.health import NOT_HEALTHY_PREFIX, HealthFailure, MissingProgram
from swarmpy.worker.task.manager_contact import ManagerContact
from swarmpy.worker.task.operations import TaskOperations
from swarmpy.worker.task.port_monitor import PortMonitor
from swarmpy.worker.task.smoke_tester import SmokeTester
from swarmpy.worker.task.state import Process
from swarmpy.worker.task.task_prober import TaskProber
from swarmpy.worker.task.tracked_task import TrackedTask

RETRY_DELAY_S: Final = 5.0
"""Initial delay before retrying to read a task's check configuration. It doubles on each failure."""

_MAX_RETRY_DELAY_S: Final = 600.0
_MIN_OBSTACLE_S: Final = 10.0
_QUIET_START_S: Final = 3.0
"""Most checks fail for a moment after the start, which is not worth a report."""

_log = structlog.get_logger()


class HealthMonitor:
    """Starts and stops the health and readiness monitors of tasks. Set `group` before the first `watch`."""

    def __init__(
        self,
        operations: TaskOperations,
        clock: Clock,
        poke: Callable[[TrackedTask], None],
        on_health: Callable[[Assignment, HealthState], None],
        contact: ManagerContact,
    ) -> None:
        self._operations = operations
        self._clock = clock
        self._poke = poke
        self.group: asyncio.TaskGroup | None = None
        self._on_health = on_health
        self._contact = contact
        self._prober = TaskProber(operations, clock)
        smoke_tester = SmokeTester(operations, self._prober, clock, self.publish)
        self._ports = PortMonitor(self._prober, smoke_tester, clock, self.publish)

    def watch(self, tracked: TrackedTask, *, again_s: float = RETRY_DELAY_S) -> None:
        """Start probing a running task. A task without checks is healthy and ready immediately.

        Args:
            again_s: delay before retrying if the task's check configuration cannot be read.
        """
        if tracked.stop.failure:
            self.publish(tracked)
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
        health.is_checked = plan.health is not None or plan.readiness is not None
        test = None if tracked.status.ready else tracked.assignment.smoke_test
        health.smoke_test = (test, port) if test and (port := plan.tcp_port(test.port)) else None
        health.awaits_smoke_test = health.smoke_test is not None and not (plan.readiness and plan.readiness.inferred)
        if plan.health is not None:
            self._spawn(tracked, self._watch_health(tracked, plan.health, has_readiness=plan.readiness is not None))
        if plan.readiness is not None and plan.readiness.inferred:
            self._spawn(tracked, self._ports.watch_readiness(tracked, plan.readiness))
        elif plan.readiness is not None:
            machine = HealthCheckStateMachine(plan.readiness, self._clock.monotonic(), passed=health.ready)
            probe = self._runner(tracked, plan.readiness).run
            self._spawn(tracked, run_probe_loop(machine, probe, self._clock, partial(self._on_readiness, tracked)))
        if plan.primary is not None:
            self._operations.publish(tracked, save=False, primary_claim=tracked.status.primary_claim or 0)
            self._spawn(tracked, self._watch_primary(tracked, plan.primary))
        health.has_checks, health.port_check = plan.ports is not None, plan.ports
        if health.awaits_smoke_test and plan.ports is None:
            health.port_check = HealthCheckConfig(HealthCheckKind.TCP)
        self._start_port_check_if_due(tracked)

    def _runner(self, tracked: TrackedTask, check: HealthCheckConfig, *, is_health: bool = False) -> CheckRunner:
        probe = partial(self._prober.probe, tracked, is_health=is_health)
        return CheckRunner(check, probe, lambda: tracked.assignment.check_context)

    def _spawn(self, tracked: TrackedTask, monitor: Coroutine[None, None, None]) -> None:
        assert self.group is not None, "monitors run while the runner does"
        tracked.health.monitors += (self.group.create_task(monitor),)

    async def _watch_later(self, tracked: TrackedTask, delay_s: float) -> None:
        await self._clock.sleep(delay_s)
        self.watch(tracked, again_s=min(2 * delay_s, _MAX_RETRY_DELAY_S))
        self.publish(tracked)

    def stop_watching(self, tracked: TrackedTask) -> None:
        """Stop probing a task that has exited or is stopping, since its checks would fail."""
        for monitor in tracked.health.monitors:
            monitor.cancel()
        tracked.health.monitors, tracked.health.port_check = (), None
        if tracked.status.primary_claim:
            self._operations.publish(tracked, primary_claim=0)

    async def _watch_primary(self, tracked: TrackedTask, check: HealthCheckConfig) -> None:
        """Run a task's primary check. A result that is neither a yes nor a no leaves its claim as it is.

        The claim is in the journal, so a restarted worker continues it, and does not outrank a later claim.
        """
        runner, outputs = self._runner(tracked, check), OutputThrottle()
        while True:
            if tracked.status.state is TaskState.RUNNING:
                result, claim = await runner.run(), tracked.status.primary_claim
                if result.passed:
                    claim = claim or max(1, self._contact.known_revision())
                elif result.is_negative:
                    claim = 0
                verdict = HealthState.HEALTHY if claim else HealthState.UNHEALTHY
                output = outputs.choose(verdict, "" if claim else result.output, self._clock.monotonic())
                is_new = claim != tracked.status.primary_claim
                self._operations.publish(tracked, save=is_new, primary_claim=claim, primary_output=output)
            await self._clock.sleep(check.interval_s)

    async def _watch_health(self, tracked: TrackedTask, check: HealthCheckConfig, *, has_readiness: bool) -> None:
        """Run a task's health check, and act on each result, until the task must stop."""
        health, clock = tracked.health, self._clock
        started_s = attended_s = clock.monotonic()
        machine = HealthCheckStateMachine(check, started_s, passed=health.has_passed)
        if health.failure is not None:
            machine.resume_unhealthy()
        health.log.health = machine.verdict
        runner, outputs = self._runner(tracked, check, is_health=True), OutputThrottle()
        allowed_s = check.start_period_s + check.retries * check.interval_s
        while not tracked.stop.failure:
            if (delay_s := machine.next_probe_s - clock.monotonic()) > 0:
                await clock.sleep(delay_s)
            result, now_s = await self._check_health(tracked, check, runner), clock.monotonic()
            recovery_s = recovery_time_s(tracked.assignment.health, tracked.status.missed_deadlines, allowed_s)
            is_recovering = not health.has_passed and now_s < started_s + recovery_s
            is_recovering = is_recovering or tracked.is_in_first_start(clock)
            health.missing = await self._assess_missing(tracked, result, allowed_s, is_recovering=is_recovering)
            machine.is_lenient = is_recovering or health.missing is not None
            machine.record(result, now_s)
            health.log.failures, output = machine.failures, outputs.choose(machine.verdict, machine.output, now_s)
            if not health.has_passed and not result.passed:
                self._admit_other_tasks(tracked, check, now_s - started_s, has_readiness=has_readiness)
            if health.failure is None or not self._contact.is_lost:
                attended_s = now_s
            if health.is_unchecked:
                health.failure, machine.next_probe_s = None, now_s + check.interval_s
            elif machine.verdict is HealthState.UNHEALTHY and health.missing is None:
                decision = decide_unhealthy(
                    tracked.assignment.health,
                    has_passed=health.has_passed and not health.awaits_smoke_test,
                    has_readiness_check=has_readiness,
                    unattended_s=now_s - attended_s,
                    is_stranded=await self._is_stranded(tracked),
                )
                if decision.action is HealthAction.REPLACE and health.failure is None:
                    await self._operations.report_kept_files(tracked)  # a successor that needs them must wait
                self._on_unhealthy(tracked, HealthFailure(output or "the health check failed", decision))
            self._on_health_verdict(tracked, HealthState.UNHEALTHY if health.is_unchecked else machine.verdict, output)

    async def _assess_missing(
        self, tracked: TrackedTask, result: ProbeResult, allowed_s: float, *, is_recovering: bool
    ) -> MissingProgram | None:
        """Return the state of a task that lacks its check's program; None if the result is an ordinary one."""
        health, policy, now_s = tracked.health, tracked.assignment.health, self._clock.monotonic()
        if not result.missing_program or policy is None:
            return None
        known = health.missing
        is_listening = health.has_passed or (known is not None and known.decision.is_last_resort)
        if not is_listening and health.port_check is not None and health.port_check.ports:
            is_listening = bool((await self._prober.probe(tracked, health.port_check)).listening)
        elif not is_listening:
            is_listening = tracked.status.has_listened
        since_s = now_s if known is None else known.since_s
        decision = decide_missing_program(
            policy,
            missing_s=now_s - since_s,
            allowed_s=allowed_s,
            is_listening=is_listening,
            is_recovering=is_recovering and not health.is_unchecked,
        )
        return MissingProgram(result.output, since_s, decision)

    def _admit_other_tasks(
        self, tracked: TrackedTask, check: HealthCheckConfig, uptime_s: float, *, has_readiness: bool
    ) -> None:
        """Make a starting task a last resort on its networks, once its check has failed for long enough."""
        is_admitted = admits_other_tasks(
            tracked.assignment.health,
            has_readiness_check=has_readiness,
            failing_s=uptime_s - check.start_period_s,
            retries_s=check.retries * check.interval_s,
        )
        if is_admitted and tracked.status.state is TaskState.STARTING:
            self._operations.publish(tracked, save=False, is_last_resort=True)

    async def _check_health(self, tracked: TrackedTask, check: HealthCheckConfig, runner: CheckRunner) -> ProbeResult:
        """Return the health check's next result that counts, and add it to the task's health log."""
        assert self.group is not None, "monitors run while the runner does"
        # Wait for as long as failed checks would take, so that a restart of containerd moves no traffic.
        watchdog = self.group.create_task(
            self._report_obstacle(tracked, check.timeout_s + check.retries * check.interval_s)
        )
        started_at = self._clock.now()
        try:
            result = await runner.run()
        finally:
            watchdog.cancel()
        tracked.health.obstacle = tracked.health.node_fault = ""
        tracked.health.log.add(CheckResult(started_at, self._clock.now(), result.exit_code, result.output))
        return result

    async def _report_obstacle(self, tracked: TrackedTask, delay_s: float) -> None:
        """Report that the health check cannot run, unless it has a result within `delay_s`."""
        await self._clock.sleep(max(delay_s, _MIN_OBSTACLE_S))
        while tracked.assignment.health is None or (tracked.thawed is not None and not tracked.thawed.is_set()):
            await self._clock.sleep(delay_s)
        cause = tracked.health.node_fault or "the runtime does not respond"
        tracked.health.obstacle = f"its node cannot run its health check: {cause}"
        self.publish(tracked)

    async def _is_stranded(self, tracked: TrackedTask) -> bool:
        """Return whether a task that is stopped now would stay down until the managers return."""
        if tracked.assignment.health is None or not self._contact.is_lost:
            return False
        try:
            with error_boundary(f"inspect the storage of task {tracked.id}"):
                return bool(await self._operations.find_restart_obstacle(tracked))
        except SwarmError as error:
            _log.warning("task_restart_not_assessed", task=tracked.id, error=error.message)
            return True

    def _start_port_check_if_due(self, tracked: TrackedTask) -> None:
        """Start probing a task's ports once its health and readiness checks have passed.

        Those checks may have used only loopback, so they do not prove that the ports are reachable.
        """
        check = tracked.health.port_check
        if check is not None and (tracked.health.has_passed or tracked.health.is_unchecked) and tracked.health.ready:
            tracked.health.port_check = None
            self._spawn(tracked, self._ports.report_closed_ports(tracked, check))

    def _on_unhealthy(self, tracked: TrackedTask, failure: HealthFailure) -> None:
        tracked.health.failure = failure
        if tracked.assignment.local or not failure.decision.stops_task:  # a standalone container is only reported
            return
        self._operations.stop_as_unhealthy(tracked, failure.output)
        if tracked.assignment.health is not None and not tracked.health.has_passed:
            self._operations.publish(tracked, missed_deadlines=tracked.status.missed_deadlines + 1)

    def _on_health_verdict(self, tracked: TrackedTask, verdict: HealthState, output: str) -> None:
        health = tracked.health
        before, health.log.health = health.log.health, verdict
        if verdict is HealthState.HEALTHY:
            health.has_passed, health.failure = True, None
            if tracked.status.missed_deadlines:
                self._operations.publish(tracked, missed_deadlines=0)
        elif verdict is HealthState.STARTING:
            health.not_ready_reason, health.reason = NOT_HEALTHY_PREFIX + output, Reason.NOT_HEALTHY_YET
            self._publish_slow_start(tracked)
        self.publish(tracked)
        if verdict is not before:
            self._on_health(tracked.assignment, verdict)

    def _publish_slow_start(self, tracked: TrackedTask) -> None:
        """Report the output of a check that has not passed yet. Only a task with a check context does so."""
        status, health = tracked.status, tracked.health
        is_slow = status.state is TaskState.STARTING and abs(self._clock.now() - status.at) >= _QUIET_START_S
        if is_slow and tracked.assignment.check_context is not None:
            problem, reason = health.not_ready_reason, health.reason.value
            self._operations.publish(tracked, save=False, not_ready_reason=problem, reason=reason)

    def _on_readiness(self, tracked: TrackedTask, verdict: HealthState, output: str) -> None:
        tracked.health.record_readiness(verdict, output)
        self.publish(tracked)

    def publish(self, tracked: TrackedTask) -> None:
        """Report a task's readiness after its `TaskHealth` has changed."""
        if tracked.process is not Process.RUNNING:
            return
        missing = tracked.health.missing
        skips_check = any(missing.decision) if missing else tracked.assignment.local and tracked.health.failure
        if tracked.status.state == TaskState.RUNNING or skips_check:
            self._operations.publish_running(tracked)
        elif tracked.health.failure is not None and tracked.assignment.health is not None:
            found = tracked.health.readiness(tracked.status.http_status)
            self._operations.publish(tracked, **found._replace(is_last_resort=tracked.status.is_last_resort)._asdict())
        elif tracked.health.obstacle:
            self._operations.publish(tracked, not_ready_reason=tracked.health.obstacle)
        self._start_port_check_if_due(tracked)
        self._poke(tracked)
