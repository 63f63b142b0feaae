from __future__ import annotations

import itertools

import pytest

from swarmpy.model.spec.container import HealthState
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import HealthCheckStateMachine, ProbeResult

PASS = ProbeResult(True)
FAIL = ProbeResult(False, "no")


def check(**more: object) -> HealthCheckConfig:
    return HealthCheckConfig(HealthCheckKind.HTTP, **{"interval_s": 30.0, "retries": 3, **more})  # type: ignore[arg-type]  # the tests name real fields


def run_failing(machine: HealthCheckStateMachine, *, until_s: float) -> list[float]:
    """Fail every probe up to `until_s` or the verdict; return when each was due."""
    times: list[float] = []
    while machine.verdict is not HealthState.UNHEALTHY and machine.next_probe_s <= until_s:
        times.append(machine.next_probe_s)
        machine.record(FAIL, machine.next_probe_s)
    return times


def test_first_probe_is_immediate_and_a_pass_is_healthy() -> None:
    machine = HealthCheckStateMachine(check(), 100.0)
    assert (machine.next_probe_s, machine.verdict) == (100.0, HealthState.STARTING)
    machine.record(PASS, 100.5)
    assert (machine.verdict, machine.next_probe_s) == (HealthState.HEALTHY, 130.5)


def test_rapid_startup_probes_do_not_count_as_failures() -> None:
    machine = HealthCheckStateMachine(check(), 0.0)
    times = run_failing(machine, until_s=1000.0)
    assert machine.verdict is HealthState.UNHEALTHY
    assert times[-1] == pytest.approx(90.0, abs=0.2)  # three intervals, as without eager probes
    assert times[:4] == pytest.approx([0.0, 0.05, 0.15, 0.35])
    assert machine.output == "no"


@pytest.mark.parametrize(
    ("settings", "max_gap_s"),
    [({}, 2.0), ({"start_period_s": 10.0}, 2.0), ({"start_interval_s": 10.0}, 10.0), ({"interval_s": 1.0}, 1.0)],
)
def test_a_check_that_has_never_passed_is_tried_at_every_start_interval(settings, max_gap_s) -> None:
    times = run_failing(HealthCheckStateMachine(check(retries=100, **settings), 0.0), until_s=80.0)
    assert max(after - before for before, after in itertools.pairwise(times)) == pytest.approx(max_gap_s)


def test_failures_count_from_the_end_of_the_start_period() -> None:
    machine = HealthCheckStateMachine(check(start_period_s=60.0, start_interval_s=2.0), 0.0)
    times = run_failing(machine, until_s=1000.0)
    assert times[-1] == pytest.approx(150.0, abs=0.2)
    gaps = [b - a for a, b in itertools.pairwise(times) if b <= 60.0]
    assert max(gaps) <= 2.0


def test_consecutive_failures_mark_unhealthy_and_a_pass_resets() -> None:
    machine = HealthCheckStateMachine(check(retries=2), 0.0)
    machine.record(PASS, 0.0)
    machine.record(FAIL, 30.0)
    machine.record(PASS, 60.0)
    verdicts = []
    for result, at_s in ((FAIL, 90.0), (FAIL, 120.0), (PASS, 150.0)):
        machine.record(result, at_s)
        verdicts.append(machine.verdict)
    assert verdicts == [HealthState.HEALTHY, HealthState.UNHEALTHY, HealthState.HEALTHY]


def test_reattached_task_keeps_its_verdict_until_it_fails() -> None:
    machine = HealthCheckStateMachine(check(retries=1), 100.0, passed=True)
    assert (machine.verdict, machine.next_probe_s) == (HealthState.HEALTHY, 130.0)
    machine.record(FAIL, 130.0)
    assert machine.verdict is HealthState.UNHEALTHY
