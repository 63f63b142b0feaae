"""What the task runner does while a task lacks the program of its health check."""

from __future__ import annotations

from dataclasses import replace as replace_config

import pytest
from msgspec.structs import replace

from swarmpy.model.networking.endpoints import HostPort, TargetPort
from swarmpy.model.spec.container import HealthState
from swarmpy.model.states import HealthAction, TaskState
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.model.workload.health_policy import HealthPolicy
from swarmpy.reasons import Reason
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.standalone.view import container_health
from tests.unit.worker.task.test_local_restarts import restartable, saved, starts
from tests.unit.worker.task.test_runner import FOUND, RunnerHarness, runner_harness
from tests.unit.worker.task.test_unhealthy_tasks import CHECK, FAILED, PASSED, check, reported

POLICY = HealthPolicy(is_judged=True, is_restarted=True)
MISSING = ProbeResult(False, "no curl", missing_program="curl")
PORTS = HealthCheckConfig(HealthCheckKind.TCP, ports=(HostPort(80, 80),), path="/ports", inferred=True)
PLAN = TaskHealthChecks(CHECK, ports=PORTS)
OPEN, CLOSED = ProbeResult(True, listening=frozenset({TargetPort(80)})), ProbeResult(False)

WAITING = (TaskState.STARTING, False, HealthAction.FAIL, False)
SERVING = (TaskState.RUNNING, False, HealthAction.FAIL, True)
UNCHECKED = (TaskState.RUNNING, True, HealthAction.FAIL, True)
WITHHELD = (TaskState.RUNNING, False, HealthAction.FAIL, False)
HEALTHY = (TaskState.RUNNING, True, HealthAction.FAIL, False)


@pytest.fixture
async def node():
    async with runner_harness() as harness:
        harness.runner.set_connected(is_connected=True)
        harness.executor.plan, harness.executor.probes["/ports"] = PLAN, OPEN
        yield harness


async def start(node: RunnerHarness, policy: HealthPolicy | None, result: ProbeResult = PASSED) -> None:
    node.executor.probes["/health"] = result
    await node.put(replace(restartable(max_attempts=1), health=policy, check_context=CheckContext()))


def docker_health(node: RunnerHarness) -> HealthState:
    return container_health(node.status(), has_check=True, passes=node.status().state is TaskState.RUNNING)[0]


async def test_task_serves_as_a_last_resort_and_is_never_restarted(node):
    await start(node, POLICY, MISSING)
    await check(node, MISSING, 4)
    assert reported(node) == WAITING
    await check(node, MISSING, 50)
    assert (reported(node), docker_health(node)) == (SERVING, HealthState.STARTING)
    assert node.status().not_ready_reason == "not healthy yet: no curl"
    await check(node, MISSING, 900)
    assert (reported(node), docker_health(node), starts(node)) == (UNCHECKED, HealthState.UNHEALTHY, 1)
    assert (node.status().reason, node.status().message) == (Reason.CHECK_PROGRAM_MISSING, "no curl")
    await check(node, PASSED, 6)
    assert (reported(node), node.status().reason) == (HEALTHY, "")


@pytest.mark.parametrize(("start_period_s", "install_s"), [(0.0, 55), (300.0, 310)])
async def test_entrypoint_may_install_the_program(node, start_period_s, install_s):
    node.executor.plan = replace_config(PLAN, health=replace_config(CHECK, start_period_s=start_period_s))
    node.executor.probes["/ports"] = CLOSED
    await start(node, POLICY, MISSING)
    await check(node, MISSING, install_s)
    assert node.status().state is TaskState.STARTING, "it does not listen, so routes have no use for it"
    await check(node, FAILED, 10)
    await check(node, PASSED, 3)
    assert (reported(node), starts(node)) == (HEALTHY, 1)


async def test_task_with_data_keeps_its_time_to_recover_until_it_listens(node):
    node.executor.probes["/ports"] = CLOSED
    await start(node, replace(POLICY, recovery_s=600.0), MISSING)
    await check(node, MISSING, 200)
    assert node.status().reason == Reason.NOT_HEALTHY_YET
    node.executor.probes["/ports"] = OPEN
    await check(node, MISSING, 3)
    assert reported(node) == UNCHECKED


async def test_check_that_runs_and_fails_takes_the_traffic_away_again(node):
    await start(node, POLICY, MISSING)
    await check(node, MISSING, 20)
    await check(node, FAILED, 3)
    assert reported(node) == WITHHELD
    await check(node, FAILED, 20)
    assert node.status().state is TaskState.FAILED


async def test_task_that_loses_the_program_stays_ready(node):
    await start(node, POLICY)
    await check(node, MISSING, 50)
    assert reported(node) == HEALTHY
    await check(node, MISSING, 30)
    assert reported(node) == UNCHECKED


async def test_member_gets_no_traffic(node):
    await start(node, replace(POLICY, is_member=True), MISSING)
    await check(node, MISSING, 50)
    assert reported(node) == WAITING
    await check(node, MISSING, 300)
    assert (reported(node), node.status().reason) == (WITHHELD, Reason.CHECK_PROGRAM_MISSING)


async def test_readiness_check_still_decides_about_traffic(node):
    node.executor.plan = replace_config(PLAN, readiness=replace_config(CHECK, path="/ready"))
    node.executor.probes["/ready"] = FAILED
    await start(node, POLICY, MISSING)
    await check(node, MISSING, 70)
    assert reported(node) == WITHHELD
    node.executor.probes["/ready"] = PASSED
    await check(node, MISSING, 3)
    assert reported(node) == UNCHECKED


async def test_task_is_killed_with_kill_unhealthy(node):
    await start(node, None, MISSING)
    await check(node, MISSING, 20)
    assert (node.status().state, node.status().error) == (TaskState.FAILED, "unhealthy: no curl")


@pytest.mark.parametrize(("uptime_s", "expected"), [(20, SERVING), (70, UNCHECKED)])
async def test_task_keeps_its_traffic_under_the_next_worker(node, uptime_s, expected):
    await start(node, POLICY, MISSING)
    await check(node, MISSING, uptime_s)
    async with runner_harness(saved(node), a=FOUND, checks=PLAN, probes={"/health": MISSING}) as restarted:
        for _ in range(30):
            await check(restarted, MISSING, 1)
            assert reported(restarted) == expected
