"""A jump of the wall clock ends none of the leader's waits early."""

import pytest

from swarmpy.compose.plan import RESTART_TIMEOUT_S
from swarmpy.manager.reboots.plan import ORDER_TIMEOUT_S
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.workload.absence import JOB_WAIT_S
from swarmpy.model.workload.rollout_status import RolloutStage
from tests.sim.production.model import DATABASE, WEB
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import Releases, service
from tests.sim.production.stacks import MIGRATION, backend, migration
from tests.sim.production.terminal import run_command

DAY_S = 86400.0
either_way = pytest.mark.parametrize("jump_s", [DAY_S, -DAY_S], ids=["ahead", "back"])


async def cli(world, *arguments):
    result = await run_command(world.cluster, "service", *arguments)
    assert result.status == 0, result


async def set_the_date(world):
    """Leave room for a jump back. The simulation's own time starts near 0."""
    world.cluster.clock.skipped_s += 2 * DAY_S
    await world.cluster.elect_leader()
    await world.cluster.wait(20)


@either_way
@scenario
async def test_a_migration_still_waits_for_its_database(world, jump_s):
    await set_the_date(world)
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    await app.start(backend("db", 1, fate=""), migration(1, after=["db"]), service("web", 1, healthy=["migrate"]))
    await world.cluster.wait(5)
    world.cluster.clock.skipped_s += jump_s
    await world.cluster.wait(RESTART_TIMEOUT_S - 10)
    assert MIGRATION not in app.images
    assert await world.cluster.wait_until(lambda: MIGRATION in app.images, 30)
    assert (await app.finish()).result is DeployResult.SUCCEEDED


@either_way
@scenario
async def test_a_job_on_a_silent_node_is_not_run_twice(world, jump_s):
    await set_the_date(world)
    await cli(world, "create", "-d", "--no-resolve-image", "--name", "pay", "--mode", "replicated-job", "tools")
    await world.cluster.wait(5)
    (task,) = world.tasks_of("pay")
    world.cluster.workers[task.node_id].disconnect(loses_power=False)
    assert await world.cluster.wait_until(lambda: world.cluster.node(task.node_id).is_down, 60)
    world.cluster.clock.skipped_s += jump_s
    await world.cluster.wait(JOB_WAIT_S - 20)
    assert len(world.tasks_of("pay")) == 1
    await world.cluster.wait(60)
    assert len(world.tasks_of("pay")) == 2


@scenario
async def test_a_canary_is_not_promoted_early(world):
    canary = ("--update-canary", "1", "--update-promote", "2m")
    await cli(world, "update", "-d", "--force", *canary, WEB)
    await world.until(lambda: world.cluster.service(WEB).release.stage is RolloutStage.AWAITING_PROMOTION)
    world.cluster.clock.skipped_s += DAY_S
    await world.cluster.wait(100)
    assert world.cluster.service(WEB).release.stage is RolloutStage.AWAITING_PROMOTION
    await world.cluster.wait(40)
    assert world.cluster.service(WEB).release.stage is not RolloutStage.AWAITING_PROMOTION


@scenario
async def test_a_reboot_does_not_fail_early(world):
    (home,) = world.nodes_of(DATABASE)
    world.cluster.workers[home].ignores_reboots = True
    await world.reboot(home)
    await world.until(lambda: world.step(home) is RebootStep.REBOOTING)
    world.cluster.clock.skipped_s += DAY_S
    await world.cluster.wait(ORDER_TIMEOUT_S - 10)
    assert world.step(home) is RebootStep.REBOOTING
    await world.cluster.wait(20)
    assert world.step(home) is RebootStep.FAILED
