"""How a task's primary check changes its claim."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult, not_run_result
from tests.unit.worker.task.test_local_restarts import crash, lose_managers, restartable, saved
from tests.unit.worker.task.test_runner import FOUND, RunnerHarness, runner_harness

CHECKS = TaskHealthChecks(primary=HealthCheckConfig(HealthCheckKind.HTTP, path="/primary", interval_s=1.0))
YES, NO = ProbeResult(True), ProbeResult(False, "status 503", http_status=503)


@pytest.fixture
async def node() -> AsyncIterator[RunnerHarness]:
    """A node whose task has claimed the role at revision 10, and which now knows revision 20."""
    async with runner_harness(checks=CHECKS, probes={"/primary": YES}) as harness:
        harness.runner.set_connected(is_connected=True)
        harness.runner.contact.follow_revision(lambda: 10)
        await harness.put(restartable())
        assert await claim_after(harness, YES) == 10
        harness.runner.contact.follow_revision(lambda: 20)
        yield harness


async def claim_after(node: RunnerHarness, result: ProbeResult) -> int | None:
    node.executor.probes["/primary"] = result
    await node.clock.advance(2.0)
    return node.status().primary_claim


@pytest.mark.parametrize(
    "result", [NO, ProbeResult(False, "no", code=1), ProbeResult(False, "no", refused=frozenset([TargetPort(80)]))]
)
async def test_one_no_ends_the_claim_and_the_next_yes_is_a_new_claim(node: RunnerHarness, result: ProbeResult) -> None:
    assert await claim_after(node, result) == 0
    assert (node.status().ready, node.status().primary_output) == (True, result.output)
    assert await claim_after(node, YES) == 20


@pytest.mark.parametrize(
    "result",
    [
        ProbeResult(False, code=TIMED_OUT),
        ProbeResult(False, code=137),
        ProbeResult(False, is_unanswered=True, is_closed=True),
        not_run_result("no memory", is_nodes_fault=True),
    ],
)
async def test_a_check_without_a_result_changes_nothing(node: RunnerHarness, result: ProbeResult) -> None:
    claims = [await claim_after(node, each) for each in (result, YES, NO, result)]
    assert claims == [10, 10, 0, 0]


async def test_a_restarted_worker_continues_the_claim(node: RunnerHarness) -> None:
    async with runner_harness(saved(node), checks=CHECKS, probes={"/primary": YES}, a=FOUND) as successor:
        successor.runner.contact.follow_revision(lambda: 30)
        assert await claim_after(successor, YES) == 10


async def test_an_exit_ends_the_claim(node: RunnerHarness) -> None:
    await crash(node)
    assert node.status().primary_claim == 0


async def test_without_managers_the_node_avoids_its_task_once_it_says_no(node: RunnerHarness) -> None:
    avoided: list[frozenset[str]] = []
    node.runner.follow_down_tasks(lambda _, everywhere: avoided.append(everywhere))
    await lose_managers(node)
    for result, expected in ((YES, set()), (NO, {"a"}), (YES, set())):
        await claim_after(node, result)
        assert avoided[-1] == expected
