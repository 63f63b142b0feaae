"""Updates that are interrupted before the new version is proven, on the simulated cluster of `production/`."""

import pytest
from msgspec.structs import replace

from swarmpy.model.rollout import RolloutPolicy
from swarmpy.model.spec import RestartPolicy, UpdateConfig
from swarmpy.model.states import UpdateOrder
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, image
from tests.sim.test_program_faults import APP, START_FIRST, app, scenario

LONG_MONITOR = UpdateConfig(order=UpdateOrder.STOP_FIRST, monitor_s=30)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@pytest.mark.parametrize("canaries", [{}, {"canary_tasks": 1, "promote_after_s": 10}], ids=["update", "canary"])
@scenario
async def test_a_reboot_does_not_count_against_a_new_version(world, canaries):
    await world.start(app(2))
    await world.update(update=LONG_MONITOR, release=RolloutPolicy(**canaries))
    await world.until(lambda: image(1) in world.images())
    (node,) = (process.node for process in world.cluster.serving(APP) if process.image == image(1))
    world.cluster.workers[node].disconnect(loses_power=True)
    world.cluster.workers[node].is_reachable = True
    await world.finish_update(1, 2)


@scenario
async def test_the_old_task_is_still_restarted_after_the_rollback_of_a_version_that_gave_up(world):
    await world.start(app(restart=RestartPolicy(max_attempts=1)))
    old = world.app
    task = replace(old.spec.task, container=replace(old.spec.task.container, image=image(1, crashes=True)))
    broken = to_proto(replace(old.spec, task=task, update=START_FIRST))
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=broken)
    await world.cluster.wait(30)
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=world.app.version, rollback=True)
    await world.cluster.wait(30)
    (process,) = world.cluster.serving(APP)
    world.cluster.workers[process.node].crash(process)
    await world.cluster.wait(10)
    assert world.images() == [image(0)]
