"""The health and readiness of one run of a task, and the status that follows from them. `HealthMonitor` writes them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from swarmpy.model.networking.endpoints import HostPort, SmokeTest, TargetPort
from swarmpy.model.spec.container import CheckResult, HealthState
from swarmpy.model.states import HealthAction
from swarmpy.model.workload.health_policy import HealthDecision, MissingProgramDecision
from swarmpy.model.workload.smoke_test import SLOW_START_STATUSES
from swarmpy.reasons import UNHEALTHY_PREFIX, Reason
from swarmpy.worker.health.checks import HealthCheckConfig

MAX_CHECK_RESULTS: Final = 5
NOT_HEALTHY_PREFIX: Final = "not healthy yet: "


@dataclass(slots=True)
class HealthLog:
    """The last results of a task's health check, as in Docker. `failures` counts consecutive failed checks."""

    results: tuple[CheckResult, ...] = ()
    failures: int = 0
    health: HealthState = HealthState.STARTING

    def add(self, result: CheckResult) -> None:
        self.results = (*self.results, result)[-MAX_CHECK_RESULTS:]


class Readiness(NamedTuple):
    """The fields of a running task's `TaskStatus` that its checks determine."""

    ready: bool
    message: str
    not_ready_reason: str
    reason: str
    closed_ports: tuple[TargetPort, ...] = ()
    health_action: HealthAction = HealthAction.FAIL
    is_last_resort: bool = False


class HealthFailure(NamedTuple):
    """The last output of a health check that has used up its retries, and the decision about the task."""

    output: str
    decision: HealthDecision


class MissingProgram(NamedTuple):
    """A health check that has lacked its program since the monotonic time `since_s`, and the resulting decision."""

    problem: str
    since_s: float
    decision: MissingProgramDecision


@dataclass(slots=True)
class TaskHealth:
    """The findings of a task's health check, readiness check, port probes and smoke test."""

    log: HealthLog = field(default_factory=HealthLog)
    has_passed: bool = False  # the health check has passed once, or there is none
    failure: HealthFailure | None = None  # set while the task is unhealthy
    missing: MissingProgram | None = None  # set while the task lacks the health check's program
    node_fault: str = ""  # why the node could not run the current health check
    obstacle: str = ""  # set while the node has been unable to run the health check for long
    ready: bool = False  # the readiness check passes, or there is none
    not_ready_reason: str = ""
    reason: Reason = Reason.NONE  # the cause that `not_ready_reason` describes
    closed_ports: tuple[TargetPort, ...] = ()  # no listener yet
    other_listeners: str = ""  # where the program listens instead of on `closed_ports`
    may_still_open: bool = False  # its image exposes one of `closed_ports`
    missing_listener: str = ""  # the message while it does not listen where it is expected to; from `StartMonitor`
    smoke_test: tuple[SmokeTest, HostPort] | None = None  # the test and its port; None once it has passed
    awaits_smoke_test: bool = False  # not ready until the smoke test passes, even if its own checks pass
    smoke_test_failure: str = ""
    is_checked: bool = False  # a check or a port shows when the task is ready
    has_checks: bool = False  # readiness depends on the task's own checks, not on its open ports
    port_check: HealthCheckConfig | None = None  # the port probe that starts once its own checks have passed
    monitors: tuple[asyncio.Task[None], ...] = ()

    @property
    def is_tolerated(self) -> bool:
        """Whether the task keeps running although its health check fails or cannot run."""
        return bool(self.obstacle) if self.failure is None else not self.failure.decision.stops_task

    @property
    def is_unchecked(self) -> bool:
        """Whether the task no longer waits for the missing program of its health check."""
        return self.missing is not None and self.missing.decision.is_overdue

    def record_readiness(self, verdict: HealthState, output: str) -> None:
        """Record the verdict of the readiness check, or of the port probes that stand in for it."""
        self.ready = verdict is HealthState.HEALTHY
        self.not_ready_reason, self.reason = "" if self.ready else output, Reason.NONE

    def readiness(self, http_status: int) -> Readiness:
        """Return what to report for a running task. `http_status` is its last status in the smoke test."""
        if self.failure is not None:
            problem = UNHEALTHY_PREFIX + self.failure.output
            return Readiness(False, "running", problem, Reason.UNHEALTHY.value, (), *self.failure.decision)
        if self.missing is not None and (self.is_unchecked or not self.has_passed):
            return self._without_program(self.missing)
        ready = self.ready and self.has_passed and not (self.awaits_smoke_test or self.smoke_test_failure)
        problem = "" if ready else self.not_ready_reason or "waiting for the first readiness check"
        message, reason = "running", Reason.NONE if ready else self.reason
        fails_check = not self.has_passed or (self.has_checks and not ready)
        # A task that reports closed ports stays in DNS. A task that fails a check must not, so it reports none.
        closed_ports = () if fails_check else self.closed_ports
        if self.smoke_test_failure:
            problem = self.smoke_test_failure
            reason = Reason.NONE if http_status in SLOW_START_STATUSES else Reason.SMOKE_TEST_FAILED
        elif self.ready and self.has_passed and not ready:
            problem = "waiting for the smoke test"
        elif ready and self.obstacle:
            return Readiness(True, self.obstacle, "", "", closed_ports, is_last_resort=True)
        elif closed_ports and self.other_listeners:
            message = self.other_listeners
            reason = Reason.AWAITS_EXPOSED_PORT if self.may_still_open else Reason.LISTENS_ELSEWHERE
            problem = problem and f"{problem}; {message}"
        if ready and self.missing_listener:
            ready, problem = False, f"{self.missing_listener}; {message}" if reason else self.missing_listener
            reason = reason or Reason.AWAITS_LISTENER
        return Readiness(ready, message, problem, reason.value, closed_ports)

    def _without_program(self, missing: MissingProgram) -> Readiness:
        """Once the program is overdue, a last resort is ready, so that drains and rollbacks do not wait for ever."""
        serves, reason = missing.decision.is_last_resort and self.ready, Reason.CHECK_PROGRAM_MISSING.value
        if not missing.decision.is_overdue:
            problem = NOT_HEALTHY_PREFIX + missing.problem
            return Readiness(False, "running", problem, Reason.NOT_HEALTHY_YET.value, is_last_resort=serves)
        if not serves:
            return Readiness(False, missing.problem, missing.problem, reason)
        return Readiness(True, missing.problem, "", reason, self.closed_ports, is_last_resort=True)
