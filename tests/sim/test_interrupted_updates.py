"""Updates that are interrupted before the new version is proven, on the simulated cluster of `production/`."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.replicas import count_replicas
from swarmpy.manager.store.tables import TASKS
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import RestartPolicy, UpdateConfig
from swarmpy.model.states import Availability, RestartCondition, TaskState, UpdateOrder
from swarmpy.model.workload.restart import exited_on_its_own
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, image
from tests.sim.test_program_faults import APP, START_FIRST, app, scenario

LONG_MONITOR = UpdateConfig(order=UpdateOrder.STOP_FIRST, monitor_s=30)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


async def reboot_under_the_new_task(world) -> None:
    await world.until(lambda: image(1) in world.images())
    (node,) = (process.node for process in world.cluster.serving(APP) if process.image == image(1))
    world.cluster.workers[node].disconnect(loses_power=True)
    world.cluster.workers[node].is_reachable = True


@pytest.mark.parametrize("canaries", [{}, {"canary_tasks": 1, "promote_after_s": 10}], ids=["update", "canary"])
@scenario
async def test_a_reboot_does_not_count_against_a_new_version(world, canaries):
    await world.start(app(2))
    await world.update(update=LONG_MONITOR, release=RolloutPolicy(**canaries))
    await reboot_under_the_new_task(world)
    await world.finish_update(1, 2)


@pytest.mark.parametrize(("condition", "reboots"), [(RestartCondition.NONE, 1), (RestartCondition.ANY, 5)])
@scenario
async def test_an_update_fails_if_its_task_is_lost_for_good_or_repeatedly(world, condition, reboots):
    """Three losses are excused, and the fourth gets a second try on another node."""
    await world.start(app(restart=RestartPolicy(condition=condition)))
    await world.update(update=LONG_MONITOR)
    for _ in range(reboots):
        await reboot_under_the_new_task(world)
    await world.cluster.wait(40)
    assert "the node restarted" in world.app.update_status.message


@pytest.mark.parametrize("ending", ["crash", "reboot"])
@scenario
async def test_a_task_that_ends_while_it_is_being_replaced_is_no_longer_meant_to_run(world, ending):
    def meant_to_run():
        tasks = world.cluster.store.view().find(TASKS, "service_id", world.app.id)
        return sorted(task.spec_version for task in tasks if task.desired_state <= TaskState.RUNNING)

    await world.start(app())
    (old,) = world.cluster.serving(APP)
    worker = world.cluster.workers[old.node]
    await world.set_availability(old.node, Availability.PAUSE)
    await world.update(update=START_FIRST)
    await world.until(lambda: meant_to_run() == [1, 2])
    if ending == "crash":
        worker.crash(old)
    else:
        worker.disconnect(loses_power=True)
        worker.is_reachable = True
    await world.finish_update(1, 1)
    assert meant_to_run() == [2]
    assert exited_on_its_own(world.cluster.store.view().get(TASKS, old.id))


async def roll_back_a_version_that_gives_up(world) -> None:
    await world.start(app(restart=RestartPolicy(max_attempts=1)))
    old = world.app
    task = replace(old.spec.task, container=replace(old.spec.task.container, image=image(1, crashes=True)))
    broken = to_proto(replace(old.spec, task=task, update=START_FIRST))
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=broken)
    await world.cluster.wait(30)
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=world.app.version, rollback=True)
    await world.cluster.wait(30)


@scenario
async def test_a_task_that_has_kept_its_slot_is_reported_if_it_is_not_ready(world):
    await roll_back_a_version_that_gives_up(world)
    tasks = [replace(task, ready=False) for task in world.cluster.store.view().find(TASKS, "service_id", world.app.id)]
    assert count_replicas(world.app, tasks, (), world.cluster.clock.now()).stuck.task.spec_version == 1


@scenario
async def test_a_task_that_has_kept_its_slot_is_replaced_after_a_crash(world):
    await roll_back_a_version_that_gives_up(world)
    (process,) = world.cluster.serving(APP)
    world.cluster.workers[process.node].crash(process)
    await world.cluster.wait(10)
    assert world.images() == [image(0)]
