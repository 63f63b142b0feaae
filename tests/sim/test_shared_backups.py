"""Backups of a volume name that several services mount, on the simulated cluster."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.backups.coverage import coverage
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.service_spec import Placement
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.backup import BackupState, BackupStatus
from swarmpy.rpc.convert import from_proto
from tests.sim.production.model import ADMIN, DATABASE
from tests.sim.test_backups import BY_HAND, DUMP, WAL, scenario, world  # noqa: F401 (a fixture)
from tests.sim.test_transfers import DATA

# ruff: noqa: F811  # the tests' argument is that fixture

WORKER = "shop_worker"


async def add_worker(world, node: str, policy) -> None:
    """Start another service with the database's volume. Its name sorts after the database's."""
    world.model.excused.add(DATA)
    spec = world.cluster.service(DATABASE).spec
    container = replace(spec.task.container, mounts=spec.task.container.mounts[:1], args=(WORKER,))
    # The worker would otherwise follow the database's data.
    placement = Placement(constraints=(f"node.hostname=={node}",), volume_affinity=VolumeAffinity.NONE)
    await world.create(spec, WORKER, task=replace(spec.task, container=container, placement=placement), backup=None)
    await world.set_affinity(WORKER, VolumeAffinity.DEFAULT, backup=policy)
    await world.cluster.wait(10)


@scenario
async def test_a_shared_volume_gets_the_most_frequent_schedule_and_the_longest_retention(world):
    await world.mount(WAL)
    await world.back_up(replace(BY_HAND, keep_s=0.0))
    await add_worker(world, world.home, replace(BY_HAND, schedule="@hourly", keep_s=61.0))
    covered = coverage(world.cluster.store.view())
    assert (covered[DATA].policy.schedule, covered[DATA].policy.keep_s) == ("@hourly", 0.0)


@scenario
async def test_volumes_that_are_saved_together_are_kept_as_long_as_a_shared_one(world):
    await world.mount(WAL)
    await world.back_up(replace(BY_HAND, keep_s=61.0))
    await add_worker(world, world.home, replace(BY_HAND, keep_s=601.0))
    covered = coverage(world.cluster.store.view())
    assert [covered[name].policy.keep_s for name in (DATA, WAL.source)] == [601.0, 601.0]


@scenario
async def test_a_dump_does_not_stand_for_the_files_of_another_service(world):
    await world.back_up(DUMP)
    await add_worker(world, world.home, BY_HAND)
    assert coverage(world.cluster.store.view())[DATA].policy.mode is BackupMode.PAUSE


@scenario
async def test_each_nodes_copy_of_a_volume_is_saved_and_restored_by_itself(world):
    await world.back_up()
    await add_worker(world, world.other, BY_HAND)
    for name in (DATABASE, WORKER):
        await world.run(name)
    assert set(world.saved(f"{DATA}.at-{world.home}")).isdisjoint(world.saved(f"{DATA}.at-{world.other}"))
    with pytest.raises(SwarmError, match="several separate backups"):
        await world.restore()
    (earlier,) = (await world.cluster.call_backups(ADMIN, "ListPoints", volume=f"{DATA}@")).points
    assert earlier.id == world.target.points[DATA][0].id

    tasks = world.cluster.serving(DATABASE)
    await world.restore(f"{DATA}@{world.other}")
    await world.until(lambda: world.transfer.has_ended)
    assert (world.transfer.error, world.transfer.node_name) == ("", world.other)
    assert world.cluster.serving(DATABASE) == tasks and world.nodes_of(WORKER) == [world.other]


@scenario
async def test_the_same_name_on_another_node_has_no_backups_and_is_left_alone_by_a_restore(world):
    await world.back_up()
    await add_worker(world, world.other, None)
    listed = (from_proto(one, BackupStatus) for one in (await world.cluster.call_backups(ADMIN, "ListBackups")).backups)
    states = {one.node: one.state(world.cluster.clock.now()) for one in listed if one.volume == DATA}
    assert states == {world.home: BackupState.OK, world.other: BackupState.NONE}

    tasks = world.cluster.serving(WORKER)
    await world.restore()
    await world.until(lambda: world.transfer.has_ended)
    assert (world.transfer.error, world.transfer.node_name) == ("", world.home)
    assert world.cluster.serving(WORKER) == tasks
