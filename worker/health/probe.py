"""A sans-IO state machine that schedules a check's probes and evaluates their results, and the loop that drives it.

Until the first success it probes rapidly and then at every start interval, so that a task that has started does not
wait a whole interval. These extra probes do not count as failures. Failures count only after the start period, and at
most once per interval.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from swarmpy.model.networking.endpoints import HostPort, TargetPort
from swarmpy.model.spec.container import HealthState
from swarmpy.util.clock import Clock
from swarmpy.worker.health.checks import HealthCheckConfig
from swarmpy.worker.machine.listening_ports import Listener

TIMED_OUT: Final = -1
"""The exit code of a check that timed out."""
NOT_RUN_PREFIX: Final = "the check could not be run: "
_SHELL_ERRORS_FROM: Final = 126
"""From this exit code on, a shell could not run the program, or a signal has ended it."""
_INITIAL_DELAY_S: Final = 0.050
_FIRST_OUTPUT_HOLD_S: Final = 2.0
_MAX_OUTPUT_HOLD_S: Final = 300.0


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The result of one probe. `output` explains a failure to users, and `listening` has the ports found open.

    `exit_code` follows Docker: a command's own code, 0 or 1 for other probes, and -1 for a timeout. `ports` is set only
    if the task turned out to listen on other host ports than it was given. `refused` has the TCP ports that certainly
    have no listener, and `listeners` has the task's listening sockets if the check had `explain` set. `is_unanswered`
    means that an HTTP request timed out, or that its connection was refused or closed before any response;
    `is_closed` marks the last case. `is_nodes_fault` means that the node, rather than the task, kept the check from
    running. `location` is the target of a redirect, if the check asked for it. `missing_program` is a program that the
    check needs and the task lacks.
    """

    passed: bool
    output: str = ""
    listening: frozenset[TargetPort] = frozenset()
    code: int | None = None
    ports: tuple[HostPort, ...] = ()
    refused: frozenset[TargetPort] = frozenset()
    listeners: tuple[Listener, ...] = ()
    http_status: int = 0
    is_unanswered: bool = False
    is_closed: bool = False
    is_nodes_fault: bool = False
    location: str = ""
    missing_program: str = ""

    @property
    def exit_code(self) -> int:
        return self.code if self.code is not None else int(not self.passed)

    @property
    def is_negative(self) -> bool:
        """Whether the task has said no, by an exit code, a status or a refused connection, rather than nothing."""
        has_exited = self.code is not None and 0 < self.code < _SHELL_ERRORS_FROM
        has_run = not (self.is_nodes_fault or self.missing_program)
        return not self.passed and has_run and (has_exited or bool(self.http_status or self.refused))


def not_run_result(cause: str, *, is_nodes_fault: bool) -> ProbeResult:
    """Return the result for a check command that did not start."""
    return ProbeResult(False, NOT_RUN_PREFIX + cause, is_nodes_fault=is_nodes_fault)


def timeout_result(check: HealthCheckConfig, output: str = "") -> ProbeResult:
    """Return the result for a check command that timed out. `output` is what the command had printed by then."""
    message = f"the check took longer than {check.timeout_s:g} s"
    return ProbeResult(False, f"{message}: {output}" if output else message, code=TIMED_OUT)


class HealthCheckStateMachine:
    """The probe schedule and verdict of one check. Times are monotonic; `failures` counts consecutive failures.

    While the caller has set `is_lenient`, no failure counts.
    """

    def __init__(self, check: HealthCheckConfig, started_s: float, *, passed: bool = False) -> None:
        """
        Args:
            check: the check and its timing.
            started_s: when the process started, or when this worker reattached to it.
            passed: whether a reattached task had already passed this check.
        """
        self._check = check
        self._passed = passed
        self.failures = 0
        self._startup_delay_s = _INITIAL_DELAY_S
        self._start_period_ends_s = started_s + check.start_period_s
        self._counts_from_s = self._start_period_ends_s + check.interval_s
        self.next_probe_s = started_s + (check.interval_s if passed else 0.0)
        self.verdict = HealthState.HEALTHY if passed else HealthState.STARTING
        self.output = ""
        self.is_lenient = False

    def resume_unhealthy(self) -> None:
        """Continue with the verdict of a previous worker process, until a probe passes."""
        self.failures, self.verdict = self._check.retries, HealthState.UNHEALTHY

    def record(self, result: ProbeResult, now_s: float) -> None:
        """Record the result of the probe that ended at `now_s`, and schedule the next one."""
        if result.passed:
            self._passed = True
            self.failures = 0
            self.verdict = HealthState.HEALTHY
            self.next_probe_s = now_s + self._check.interval_s
            return
        self.output = result.output
        if self.is_lenient:
            self._counts_from_s = max(self._counts_from_s, now_s + self._check.interval_s)
        elif self._failure_counts(now_s):
            self.failures += 1
            self._counts_from_s = now_s + self._check.interval_s
            if self.failures >= self._check.retries:
                self.verdict = HealthState.UNHEALTHY
        self.next_probe_s = now_s + (self._check.interval_s if self._passed else self._next_startup_delay_s(now_s))

    def _failure_counts(self, now_s: float) -> bool:
        return self._passed or now_s >= self._counts_from_s

    def _next_startup_delay_s(self, now_s: float) -> float:
        check = self._check
        is_start_period = now_s < self._start_period_ends_s
        max_delay_s = check.start_interval_s if is_start_period else min(check.start_interval_s, check.interval_s)
        delay_s = min(self._startup_delay_s, max_delay_s)
        self._startup_delay_s = delay_s * 2
        # Do not back off beyond the time from which a failed probe counts toward `retries`.
        return min(delay_s, max(_INITIAL_DELAY_S, self._counts_from_s - now_s))


class OutputThrottle:
    """Limits how often a failing check's output changes, because each change is a write to the managers' log.

    Many checks print a time or a duration. So an output is kept for twice as long as the one before it, or until the
    verdict changes.
    """

    def __init__(self) -> None:
        self._verdict, self._output = HealthState.STARTING, ""
        self._hold_s, self._held_until_s = _FIRST_OUTPUT_HOLD_S, -math.inf

    def choose(self, verdict: HealthState, output: str, now_s: float) -> str:
        if verdict is not self._verdict:
            self._verdict, self._hold_s, self._held_until_s = verdict, _FIRST_OUTPUT_HOLD_S, -math.inf
        if output != self._output and now_s >= self._held_until_s:
            self._output, self._held_until_s = output, now_s + self._hold_s
            self._hold_s = min(2 * self._hold_s, _MAX_OUTPUT_HOLD_S)
        return self._output


async def run_probe_loop(
    machine: HealthCheckStateMachine,
    probe: Callable[[], Awaitable[ProbeResult]],
    clock: Clock,
    report: Callable[[HealthState, str], None],
) -> None:
    """Probe until cancelled.

    Args:
        machine: schedules the probes and evaluates their results.
        probe: runs one probe; returns within the check's timeout.
        clock: the time source for scheduling.
        report: called after each probe with the verdict and a recent failure's output.
    """
    outputs = OutputThrottle()
    while True:
        delay_s = machine.next_probe_s - clock.monotonic()
        if delay_s > 0:
            await clock.sleep(delay_s)
        result = await probe()
        machine.record(result, clock.monotonic())
        report(machine.verdict, outputs.choose(machine.verdict, machine.output, clock.monotonic()))
