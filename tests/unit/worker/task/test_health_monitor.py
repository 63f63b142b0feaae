"""Health monitoring of running tasks, and which probe results count."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort, PortHistory, TargetPort
from swarmpy.model.spec.container import HealthState
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import MAX_STATUS_TEXT_LENGTH, TaskStatus
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.protocol import StartedProcess
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.port_wait import READY_INTERVAL_S, SHORT_WAIT_S
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.task.health_monitor import RETRY_DELAY_S
from tests.support.clock import settle
from tests.support.task_executor import ScriptedExecutor
from tests.unit.worker.task.test_runner import FOUND, HEALTH, RunnerHarness, assignment, record, runner_harness

UNWELL = ProbeResult(False, "no answer")


async def begin(harness: RunnerHarness) -> None:
    harness.executor.plan = TaskHealthChecks(health=HEALTH)
    await harness.put(assignment())


async def test_paused_task_is_not_probed_until_resumed() -> None:
    async with runner_harness() as harness:
        await begin(harness)
        with harness.runner.frozen("a"):
            harness.executor.probes["/health"] = UNWELL
            await harness.clock.advance(100.0)
        assert harness.status().state is TaskState.RUNNING
        await harness.clock.advance(20.0)
        assert harness.status().error == "unhealthy: no answer"


async def test_long_check_output_is_truncated() -> None:
    async with runner_harness() as harness:
        await begin(harness)
        harness.executor.probes["/health"] = ProbeResult(False, "x" * 10 * MAX_STATUS_TEXT_LENGTH)
        await harness.clock.advance(100.0)
        assert len(harness.status().error) == MAX_STATUS_TEXT_LENGTH + len(" ...")


async def test_check_interrupted_by_a_pause_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    answers: asyncio.Queue[ProbeResult] = asyncio.Queue()
    asked = 0

    async def probe(_task: Assignment, _ports: tuple[HostPort, ...], _check: HealthCheckConfig) -> ProbeResult:
        nonlocal asked
        asked += 1
        return await answers.get()

    async with runner_harness() as harness:
        await begin(harness)
        monkeypatch.setattr(harness.executor, "probe", probe)
        for _ in range(HEALTH.retries):
            await harness.clock.advance(HEALTH.interval_s)
            with harness.runner.frozen("a"):
                answers.put_nowait(UNWELL)
                await settle()
            answers.put_nowait(ProbeResult(True))
            await settle()
        assert (harness.status().state, asked) == (TaskState.RUNNING, 2 * HEALTH.retries)


async def test_unavailable_executor_is_not_a_failed_check() -> None:
    """containerd, or the task host, starts anew; the tasks go on meanwhile."""
    async with runner_harness() as harness:
        await begin(harness)
        harness.executor.probes["/health"] = SwarmError(Code.UNAVAILABLE, "containerd does not answer")
        await harness.clock.advance(100.0)
        assert (harness.status().state, harness.status().ready) == (TaskState.RUNNING, True)
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(100.0)
        assert harness.status().error == "unhealthy: no answer"


async def test_health_change_is_reported_once() -> None:
    told: list[HealthState] = []

    class Events:
        def publish_task_change(self, *_: object) -> None: ...

        def publish_health_change(self, task: object, health: HealthState) -> None:
            told.append(health)

    async with runner_harness(events=Events()) as harness:
        await begin(harness)
        await harness.clock.advance(10 * HEALTH.interval_s)
        assert told == [HealthState.HEALTHY]
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(10 * HEALTH.interval_s)
        assert told == [HealthState.HEALTHY, HealthState.UNHEALTHY]


async def test_failures_while_stopping_are_ignored() -> None:
    async with runner_harness() as harness:
        harness.executor.plan = TaskHealthChecks(health=HEALTH)
        await harness.put(assignment(stop_grace_period_s=100.0))
        harness.executor.exits_on_signal = False
        await harness.want(TaskState.SHUTDOWN)
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(10 * HEALTH.interval_s - 1.0)
        harness.executor.exit("a", 0)
        await settle()
        assert (harness.status().state, harness.status().error) == (TaskState.SHUTDOWN, "")


async def test_check_killed_with_its_task_does_not_replace_the_error() -> None:
    async with runner_harness() as harness:
        await begin(harness)
        harness.executor.exits_on_signal = False
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(HEALTH.retries * HEALTH.interval_s)
        harness.executor.probes["/health"] = ProbeResult(False, "the check exited with code 137")
        await harness.clock.advance(HEALTH.interval_s)
        harness.executor.exit("a", 137)
        await settle()
        assert harness.status().error == "unhealthy: no answer"


async def test_exited_process_is_not_reported_unhealthy() -> None:
    async with runner_harness() as harness:
        await begin(harness)
        harness.executor.exits_on_signal, harness.executor.is_gone = False, True
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(HEALTH.retries * HEALTH.interval_s)
        harness.executor.exit("a", 3)
        await settle()
        assert harness.status().error == "exited with code 3"


async def test_unreadable_check_is_retried_without_blocking_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    troubles = [OSError(5, "Input/output error")]

    def plan(_executor: ScriptedExecutor, _task: Assignment, _ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        if troubles:
            raise troubles.pop()
        return TaskHealthChecks(health=HEALTH)

    monkeypatch.setattr(ScriptedExecutor, "health_plan", plan)
    running = [record(TaskState.RUNNING, assignment=assignment(task_id)) for task_id in ("a", "b")]
    async with runner_harness(*running, a=FOUND, b=FOUND) as harness:
        assert [harness.status(task_id).state for task_id in ("a", "b")] == [TaskState.RUNNING] * 2
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(RETRY_DELAY_S + HEALTH.interval_s * (HEALTH.retries + 1))
        assert [harness.status(task_id).error for task_id in ("a", "b")] == ["unhealthy: no answer"] * 2


async def test_unreadable_check_is_retried_with_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    looks = 0

    def plan(_executor: ScriptedExecutor, _task: Assignment, _ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        nonlocal looks
        looks += 1
        raise SwarmError(Code.INVALID_ARGUMENT, "the health check has no command")

    monkeypatch.setattr(ScriptedExecutor, "health_plan", plan)
    async with runner_harness(record(TaskState.RUNNING), a=FOUND) as harness:
        await harness.clock.advance(3600.0)
        assert 10 < looks < 20
        assert harness.status().state is TaskState.RUNNING


async def test_task_already_seen_in_an_inventory_is_monitored_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The second one would go on for as long as the worker lives."""
    asked = 0

    async def start(task: Assignment, _ports: tuple[HostPort, ...]) -> StartedProcess:
        harness.executor.report_inventory({task.id: FOUND})
        return FOUND.started

    async def probe(_task: Assignment, _ports: tuple[HostPort, ...], _check: HealthCheckConfig) -> ProbeResult:
        nonlocal asked
        asked += 1
        return ProbeResult(True)

    async with runner_harness() as harness:
        monkeypatch.setattr(harness.executor, "start", start)
        monkeypatch.setattr(harness.executor, "probe", probe)
        await begin(harness)
        asked = 0
        await harness.clock.advance(HEALTH.interval_s)
        assert asked == 1


HTTP, HTTPS = TargetPort(80), TargetPort(443)
INFERRED = TaskHealthChecks(
    readiness=HealthCheckConfig(HealthCheckKind.TCP, ports=(HostPort(80, 80), HostPort(443, 443)), inferred=True)
)


async def test_closed_ports_are_reported_until_they_get_a_listener() -> None:
    async with runner_harness() as harness:
        harness.executor.plan, harness.executor.probes["/"] = INFERRED, UNWELL
        await harness.put(msgspec.structs.replace(assignment(), port_history=PortHistory()))
        assert (harness.status().ready, harness.status().closed_ports) == (False, (HTTP, HTTPS))
        harness.executor.probes["/"] = ProbeResult(False, "nothing listens", frozenset({HTTP}))
        await harness.clock.advance(1.0)
        assert (harness.status().ready, harness.status().closed_ports) == (False, (HTTPS,))
        await harness.clock.advance(SHORT_WAIT_S)
        assert (harness.status().ready, harness.status().closed_ports) == (True, (HTTPS,))
        harness.executor.probes["/"] = ProbeResult(True)
        await harness.clock.advance(READY_INTERVAL_S)
        assert (harness.status().ready, harness.status().closed_ports) == (True, ())


@pytest.mark.parametrize(
    ("ready", "stored", "expected"), [(True, (HTTPS,), (HTTPS,)), (True, (), ()), (False, (), (HTTP, HTTPS))]
)
async def test_a_restarted_worker_continues_to_probe_closed_ports(monkeypatch, ready, stored, expected) -> None:
    async def probe(_executor, _task, _ports, _check):
        return results[-1]

    results = [UNWELL]
    monkeypatch.setattr(ScriptedExecutor, "health_plan", lambda *_: INFERRED)
    monkeypatch.setattr(ScriptedExecutor, "probe", probe)
    status = TaskStatus(state=TaskState.RUNNING, pid=9, ready=ready, closed_ports=stored)
    async with runner_harness(record(TaskState.RUNNING, status=status), a=FOUND) as harness:
        await harness.clock.advance(READY_INTERVAL_S)
        assert (harness.status().ready, harness.status().closed_ports) == (ready, expected)
        results.append(ProbeResult(True))
        await harness.clock.advance(READY_INTERVAL_S)
        assert (harness.status().ready, harness.status().closed_ports) == (True, ())


async def test_the_health_log_outlives_the_task_and_the_worker() -> None:
    async with runner_harness() as harness:
        await begin(harness)
        harness.executor.probes["/health"] = UNWELL
        await harness.clock.advance(100.0)
        assert harness.status().state is TaskState.FAILED
    async with runner_harness(journal=harness.journal) as restarted:
        log = restarted.runner.health_log("a")
        assert (log.failures, log.results[-1].output) == (HEALTH.retries, "no answer")
