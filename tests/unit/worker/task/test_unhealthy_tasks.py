"""What the task runner does about failed health checks under a health policy."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import HealthAction, TaskState
from swarmpy.model.workload.health_policy import MAX_UNATTENDED_S, HealthPolicy
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult, not_run_result
from tests.unit.worker.task.test_local_restarts import lose_managers, restartable, saved, starts
from tests.unit.worker.task.test_runner import FOUND, RunnerHarness, runner_harness

CHECK = HealthCheckConfig(HealthCheckKind.HTTP, path="/health", interval_s=5.0, timeout_s=5.0, retries=3)
WEB = HealthPolicy(may_overlap=True, is_restarted=True)
WITH_DATA = HealthPolicy(is_restarted=True, recovery_s=100.0)
PASSED, FAILED = ProbeResult(True), ProbeResult(False, "no database")


@pytest.fixture
async def node() -> AsyncIterator[RunnerHarness]:
    async with runner_harness() as harness:
        harness.runner.set_connected(is_connected=True)
        harness.executor.plan = TaskHealthChecks(health=CHECK)
        yield harness


async def start(node: RunnerHarness, policy: HealthPolicy | None, result: ProbeResult = PASSED) -> None:
    node.executor.probes["/health"] = result
    await node.put(replace(restartable(max_attempts=1), health=policy))


async def check(node: RunnerHarness, result: ProbeResult | SwarmError, duration_s: float) -> None:
    """Let checks have this result for some time, while any managers acknowledge the reports."""
    node.executor.probes["/health"] = result
    for _ in range(int(duration_s)):
        await node.clock.advance(1.0)
        if not node.runner.contact.is_lost:
            await node.acknowledge_all()


def reported(node: RunnerHarness) -> tuple[TaskState, bool, HealthAction, bool]:
    status = node.status()
    return status.state, status.ready, status.health_action, status.is_last_resort


async def test_unhealthy_task_is_a_last_resort_until_it_recovers(node: RunnerHarness) -> None:
    await start(node, WEB)
    await check(node, FAILED, MAX_UNATTENDED_S + 60)
    assert reported(node) == (TaskState.RUNNING, False, HealthAction.REPLACE, True)
    assert node.status().not_ready_reason == "unhealthy: no database"
    assert node.status().ready_since, "a failed update may be rolled back to its version"
    await check(node, PASSED, 5)
    assert reported(node) == (TaskState.RUNNING, True, HealthAction.FAIL, False)


async def test_passing_readiness_check_gives_an_unhealthy_task_no_traffic(node: RunnerHarness) -> None:
    node.executor.plan = TaskHealthChecks(CHECK, HealthCheckConfig(HealthCheckKind.HTTP, interval_s=1.0))
    await start(node, WEB)
    await check(node, FAILED, 32)
    assert reported(node) == (TaskState.RUNNING, False, HealthAction.REPLACE, False)


async def test_task_is_killed_once_its_service_opts_out(node: RunnerHarness) -> None:
    await start(node, WEB)
    await check(node, FAILED, 30)
    await start(node, None, FAILED)
    await check(node, FAILED, 6)
    assert reported(node) == (TaskState.FAILED, False, HealthAction.FAIL, False)


async def test_unhealthy_task_stays_unhealthy_under_the_next_worker(node: RunnerHarness) -> None:
    await start(node, WEB)
    await check(node, FAILED, 30)
    async with runner_harness(saved(node), a=FOUND, checks=TaskHealthChecks(health=CHECK)) as restarted:
        await check(restarted, FAILED, 6)
        assert reported(restarted) == reported(node)
        await check(restarted, PASSED, 6)
        assert restarted.status().ready


async def test_task_with_data_is_restarted_promptly_once_it_has_passed(node: RunnerHarness) -> None:
    await start(node, replace(WITH_DATA, missed_deadlines=2))
    await check(node, FAILED, 16)
    assert reported(node) == (TaskState.FAILED, False, HealthAction.RESTART, False)
    assert node.status().missed_deadlines == 0


@pytest.mark.parametrize(("missed", "deadline_s"), [(0, 100), (1, 200)])
async def test_task_with_data_gets_time_to_recover(node: RunnerHarness, missed: int, deadline_s: float) -> None:
    await start(node, replace(WITH_DATA, missed_deadlines=missed), FAILED)
    await check(node, FAILED, deadline_s)
    assert node.status().state is TaskState.STARTING
    await check(node, FAILED, 20)
    assert reported(node) == (TaskState.FAILED, False, HealthAction.RESTART, False)
    assert node.status().missed_deadlines == missed + 1


async def test_only_database_outlasts_its_deadline(node: RunnerHarness) -> None:
    await start(node, replace(WITH_DATA, is_only_database=True), FAILED)
    await check(node, FAILED, 150)
    assert reported(node) == (TaskState.STARTING, False, HealthAction.KEEP, True)
    await check(node, PASSED, 3)
    assert reported(node) == (TaskState.RUNNING, True, HealthAction.FAIL, False)


async def test_without_managers_a_task_is_avoided_and_later_restarted_in_place(node: RunnerHarness) -> None:
    avoided: list[frozenset[str]] = []
    node.runner.follow_down_tasks(lambda _, unhealthy: avoided.append(unhealthy))
    await start(node, WEB)
    await lose_managers(node)
    await check(node, FAILED, MAX_UNATTENDED_S)
    assert (starts(node), avoided[-1]) == (1, {"a"})
    await check(node, FAILED, 60)
    assert starts(node) > 2, "these restarts use up no attempt"
    await check(node, PASSED, 30)
    assert (reported(node), avoided[-1]) == ((TaskState.RUNNING, True, HealthAction.FAIL, False), set())


async def test_without_managers_a_writer_to_shared_storage_is_not_killed(node: RunnerHarness) -> None:
    node.executor.shared_storage = "it writes to a file server"
    await start(node, WITH_DATA)
    await lose_managers(node)
    await check(node, FAILED, 30)
    assert reported(node) == (TaskState.RUNNING, False, HealthAction.KEEP, True)


@pytest.mark.parametrize(
    "fault",
    [
        SwarmError(Code.RESOURCE_EXHAUSTED, "broken"),
        SwarmError(Code.UNAVAILABLE, "broken"),
        not_run_result("broken", is_nodes_fault=True),
    ],
)
async def test_check_that_the_node_cannot_run_does_not_count(
    node: RunnerHarness, fault: ProbeResult | SwarmError
) -> None:
    await start(node, replace(WEB, is_judged=True))
    await check(node, fault, 15)
    assert not node.status().is_last_resort
    await check(node, fault, 30)
    assert reported(node) == (TaskState.RUNNING, True, HealthAction.FAIL, True)
    assert node.status().message == "its node cannot run its health check: broken"
    await check(node, PASSED, 3)
    assert not node.status().is_last_resort


@pytest.mark.parametrize(
    ("policy", "is_admitted"),
    [(WEB, True), (replace(WEB, is_judged=True), True), (replace(WITH_DATA, is_member=True), False), (None, False)],
)
async def test_starting_task_admits_other_tasks_for_half_of_its_retries(
    node: RunnerHarness, policy: HealthPolicy | None, is_admitted: bool
) -> None:
    await start(node, policy, FAILED)
    await check(node, FAILED, 7)
    assert not node.status().is_last_resort
    await check(node, FAILED, 4)
    assert reported(node) == (TaskState.STARTING, False, HealthAction.FAIL, is_admitted)
    await check(node, PASSED, 3)
    assert reported(node) == (TaskState.RUNNING, True, HealthAction.FAIL, False)


async def test_starting_last_resort_becomes_an_ordinary_task_under_the_next_worker(node: RunnerHarness) -> None:
    await start(node, replace(WITH_DATA, is_only_database=True), FAILED)
    await check(node, FAILED, 150)
    async with runner_harness(saved(node), a=FOUND, checks=TaskHealthChecks(health=CHECK)) as restarted:
        await check(restarted, PASSED, 3)
        assert reported(restarted) == (TaskState.RUNNING, True, HealthAction.FAIL, False)
