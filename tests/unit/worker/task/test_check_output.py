"""The output of a failing check reaches the managers, but not once for each check."""

from dataclasses import replace

import msgspec
import pytest

from swarmpy.model.workload.check_context import CheckContext
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult
from tests.unit.worker.task.test_runner import assignment, runner_harness

CHECK = HealthCheckConfig(HealthCheckKind.COMMAND, ("check",), interval_s=1.0, start_interval_s=1.0)
STARTING = TaskHealthChecks(health=replace(CHECK, start_period_s=600.0))


async def reported_problems(plan, context):
    """Return the different problems that a task reports in two minutes, while its check's output keeps changing."""
    async with runner_harness() as harness:
        harness.executor.plan, harness.executor.probes["/"] = plan, ProbeResult(False, "refused")
        await harness.put(msgspec.structs.replace(assignment(), check_context=context))
        problems = []
        for second in range(120):
            harness.executor.probes["/"] = ProbeResult(False, f"refused at {second}")
            await harness.clock.advance(1.0)
            problems.append(harness.status().not_ready_reason)
        harness.executor.probes["/"] = ProbeResult(True)
        await harness.clock.advance(2.0)
        assert (harness.status().ready, harness.status().not_ready_reason, harness.status().reason) == (True, "", "")
        return list(filter(None, dict.fromkeys(problems)))


@pytest.mark.parametrize(("plan", "prefix"), [(STARTING, "not healthy yet: "), (TaskHealthChecks(readiness=CHECK), "")])
async def test_an_output_that_always_differs_is_reported_a_few_times(plan, prefix):
    problems = await reported_problems(plan, CheckContext())
    assert 3 <= len(problems) <= 9
    assert problems[-1].startswith(f"{prefix}refused at ")


async def test_a_leader_that_would_not_mask_the_output_does_not_get_it():
    assert await reported_problems(STARTING, None) == []
