"""A swarm that was restored as a drill, on the simulated cluster of `production/`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.policy.drill import is_drill
from swarmpy.manager.store.tables import BACKUP_TARGETS, CLUSTERS, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Isolation,
    Mount,
    NetworkAttachment,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import MountType, Runtime, TaskState
from swarmpy.model.storage.backup_target import Ownership
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, image
from tests.sim.test_backups import ACCESS, scenario
from tests.support.store import put

CONTAINER = ContainerSpec(image=image(0))
NFS = {"type": "nfs", "device": ":/export", "o": "addr=192.0.2.1"}
UNCONFINED = {
    "a plain process": TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=("mail",))),
    "the host's network": TaskSpec(container=CONTAINER, networks=(NetworkAttachment(target="host"),)),
    "a privileged container": TaskSpec(container=replace(CONTAINER, isolation=Isolation(privileged=True))),
    **{
        f"the mount at {mount.target}": TaskSpec(container=replace(CONTAINER, mounts=(mount,)))
        for mount in (
            Mount(type=MountType.VOLUME, source="files", target="/nfs", driver_options=NFS),
            Mount(type=MountType.BIND, source="/run/docker.sock", target="/docker.sock"),
        )
    },
}


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


async def begin_drill(world) -> None:
    store = world.cluster.store
    await put(store, CLUSTERS, replace(get_cluster(store.view()), is_drill=True))


async def create(world, task: TaskSpec, **fields) -> None:
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(ServiceSpec(name="mailer", task=task, **fields)))
    await world.cluster.wait(5)


def tasks(world):
    return list(world.cluster.store.view().find(TASKS, "service_id", world.cluster.service("mailer").id))


async def end_drill(world) -> None:
    await world.cluster.call(ADMIN, "UpdateCluster", end_drill=True)
    await world.cluster.wait(5)


@pytest.mark.parametrize("cause", UNCONFINED)
@scenario
async def test_a_task_that_cannot_be_confined_waits_until_the_drill_ends(world, cause):
    await begin_drill(world)
    await create(world, UNCONFINED[cause])
    (task,) = tasks(world)
    assert task.state is TaskState.PENDING and cause in task.pending_reason
    await end_drill(world)
    assert Reason.SWARM_IS_DRILL not in tasks(world)[0].pending_causes


@pytest.mark.parametrize("ending", ["--take-over", "another target"])
@scenario
async def test_only_taking_over_a_target_ends_a_drill(world, ending):
    await world.add_target()
    (target,) = world.cluster.store.view().all(BACKUP_TARGETS)
    await put(world.cluster.store, BACKUP_TARGETS, replace(target, is_read_only=True, ownership=Ownership.FOREIGN))
    await begin_drill(world)
    if ending == "--take-over":
        await world.cluster.call_backups(ADMIN, "UpdateTarget", ref="main", is_read_only=False, take_over=True)
    else:
        await world.add_target("own", replace(ACCESS, url="s3://host/b"))
    assert is_drill(world.cluster.store.view()) is (ending != "--take-over")
