"""A node whose release is too old, on the simulated cluster: it keeps its tasks, and gets no new ones."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.view import cluster_spec
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import OmittedSettings, Placement, ServiceMode
from swarmpy.model.states import ModeKind, RunState, UpdateState, VolumeAffinity
from swarmpy.reasons import Reason
from tests.sim.production.model import image
from tests.sim.test_program_faults import (  # noqa: F401  # a fixture
    APP,
    DATA,
    HOME,
    OUTAGE_S,
    START_FIRST,
    STOP_FIRST,
    World,
    app,
    scenario,
    world,
)

# ruff: noqa: F811  # the imported fixture

ON_HOME = Placement(constraints=(f"node.id=={HOME}",))


async def run_release(world: World, version: str) -> None:
    worker = world.cluster.workers[HOME]
    worker.restart(version)
    await world.until(lambda: world.cluster.store.view().get(NODES, HOME).description.engine_version == version)
    await world.cluster.wait(5)


def pending_causes(world: World) -> set[str]:
    return {cause for task in world.tasks_of(APP) if not task.node_id for cause in task.pending_causes}


@scenario
async def test_running_tasks_stay_and_new_ones_go_elsewhere(world):
    await world.start(app(3), only_on=HOME)
    serving = world.serving()
    await run_release(world, "0.5.0")
    await world.change(CLUSTERS, "c", spec=replace(cluster_spec(world.cluster.store.view()), rebalance_after_s=10.0))
    await world.start(app(8, name="other"))
    async for _ in world.pass_time(120):
        assert world.serving() >= serving
    assert len(world.nodes_of("other")) == 8 and HOME not in world.nodes_of("other")
    (issue,) = await world.cluster.issues()
    assert (issue.condition, issue.object_id) == (Condition.NODE_OUTDATED, HOME)
    await run_release(world, __version__)
    await world.until(lambda: world.nodes_of(APP) != [HOME] * 3)  # only now are they rebalanced


@pytest.mark.parametrize(
    "fields",
    [
        {"placement": ON_HOME, "update": STOP_FIRST},
        {"placement": ON_HOME, "update": START_FIRST},
        {"placement": Placement(constraints=(f"node.id=={HOME}", f"service!={APP}")), "omitted": OmittedSettings()},
        {"mounts": DATA, "update": STOP_FIRST},
        {"mounts": DATA, "update": STOP_FIRST, "placement": Placement(volume_affinity=VolumeAffinity.PREFER)},
    ],
    ids=["stop-first", "start-first", "anti-affinity", "data", "preferred-data"],
)
@scenario
async def test_an_update_does_not_stop_a_task_that_has_nowhere_to_go(world, fields):
    await world.start(app(**fields), only_on=HOME)
    serving = world.serving()
    await run_release(world, "0.7.0")
    await world.update()
    await world.until(lambda: Reason.NODE_OUTDATED in pending_causes(world))
    (reason,) = [task.pending_reason for task in world.tasks_of(APP) if not task.node_id]
    assert re.search("swarmpy needs an upgrade|a release that is too old", reason) and "abandon-data" not in reason
    async for _ in world.pass_time(OUTAGE_S):
        assert world.serving() == serving
    status = world.app.update_status  # it has given up at its deadline
    assert status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_COMPLETED)
    await run_release(world, __version__)
    await world.update(2)
    await world.until(lambda: world.images() == [image(2)])
    assert world.nodes_of(APP) == [HOME]


@scenario
async def test_a_global_service_is_updated_around_the_node_and_there_after_its_upgrade(world):
    await world.start(app(mode=ServiceMode(kind=ModeKind.GLOBAL)))
    await run_release(world, "0.7.0")
    await world.update()
    await world.until(lambda: world.app.update_status.state is UpdateState.COMPLETED)
    assert world.images() == [image(0), *[image(1)] * 3]
    await run_release(world, __version__)
    await world.until(lambda: world.images() == [image(1)] * 4)


@scenario
async def test_a_global_job_leaves_the_node_out(world):
    await run_release(world, "0.7.0")
    await world.start(app(args=("sleep", "1"), mode=ServiceMode(kind=ModeKind.GLOBAL_JOB)))
    await world.until(lambda: world.app.run(world.app.iteration).state is RunState.COMPLETE)
    assert HOME not in {task.node_id for task in world.tasks_of(APP)}
