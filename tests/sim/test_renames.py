"""Services that are renamed, and renamed back, on the simulated cluster of `production/`."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.volumes.users import data_nodes
from swarmpy.manager.volumes.written_data import data_in_use
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import Placement
from swarmpy.model.states import Availability, Defaults, VolumeAffinity
from tests.sim.production.model import ADMIN, DATABASE, initial_spec
from tests.sim.test_transfers import DATA, World, scenario


async def rename(world: World, old: str, new: str, **changes) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=old)
    await world.create(initial_spec(DATABASE), new, **changes)


@scenario
async def test_a_service_that_gets_its_name_back_runs_on_the_latest_data(world: World) -> None:
    world.model.excused.add(DATA)
    await rename(world, DATABASE, "second")
    await world.set_availability(world.home, Availability.DRAIN)
    await world.cluster.wait(10)
    await world.cluster.call(ADMIN, "ReleaseService", ref="second")
    await world.cluster.wait(10)
    (new_home,) = world.nodes_of("second")
    await world.set_availability(world.home, Availability.ACTIVE)
    await rename(world, "second", "third")
    await world.set_availability(new_home, Availability.PAUSE)
    await rename(world, "third", DATABASE, backup=BackupPolicy())
    assert not data_in_use(world.cluster.store.view(), world.cluster.service(DATABASE)), "no stale copy is backed up"
    assert data_nodes(world.cluster.store.view(), DATA) == [new_home], "no stale copy is moved"
    await world.set_availability(new_home, Availability.ACTIVE)
    await world.cluster.wait(5)
    assert world.nodes_of(DATABASE) == [new_home] != [world.home]


@scenario
async def test_a_service_that_returns_ignores_a_later_volume_of_its_name_elsewhere(world: World) -> None:
    world.model.excused.add(DATA)
    spec = initial_spec(DATABASE)
    elsewhere = replace(
        spec.task, placement=Placement(constraints=(f"node.id=={world.other}",), volume_affinity=VolumeAffinity.NONE)
    )
    elsewhere = replace(elsewhere, container=replace(elsewhere.container, args=("unrelated",)))
    await world.create(spec, "unrelated", task=elsewhere)
    await world.set_affinity("unrelated", VolumeAffinity.DEFAULT)
    await world.cluster.wait(5)
    await world.cluster.call(ADMIN, "RemoveService", ref="unrelated")
    world.model.excused.add(DATA)
    await rename(world, DATABASE, DATABASE)
    assert world.nodes_of(DATABASE) == [world.home]


@scenario
async def test_data_that_went_missing_under_an_earlier_name_does_not_block_a_move(world: World) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.cluster.wait(5)
    world.disks.delete(world.home, DATA)
    spec = initial_spec(DATABASE)
    await world.create(spec, "second", task=replace(spec.task, placement=Placement((f"node.id=={world.home}",))))
    await world.cluster.call(ADMIN, "ReleaseService", ref="second")
    await world.cluster.wait(10)
    await world.update("second", placement=Placement())
    await world.move()
    assert not (await world.ended()).error
    assert world.nodes_of("second") == [world.other]


@scenario
async def test_a_service_whose_own_copies_are_gone_inherits_the_data_of_its_later_name(world: World) -> None:
    await world.import_(world.other)
    await world.ended()
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.cluster.wait(5)
    world.disks.delete(world.other, DATA, gives_up_data=True)
    world.model.excused.add(DATA)
    spec = initial_spec(DATABASE)
    await world.create(spec, "second", task=replace(spec.task, placement=Placement((f"node.id=={world.third}",))))
    await world.set_availability(world.third, Availability.PAUSE)
    await rename(world, "second", DATABASE, backup=BackupPolicy())
    assert not world.nodes_of(DATABASE), "it does not start empty"
    await world.set_availability(world.third, Availability.ACTIVE)
    await world.cluster.wait(5)
    assert world.nodes_of(DATABASE) == [world.third]


@scenario
async def test_a_move_keeps_the_hostname_of_data_that_a_service_has_yet_to_take_back(world: World) -> None:
    await world.change(CLUSTERS, "c", spec=ClusterSpec(defaults=Defaults.SAFE))
    await rename(world, DATABASE, "second")
    world.model.excused.add(DATA)
    await world.update(
        "second", placement=Placement((f"node.id=={world.third}",), volume_affinity=VolumeAffinity.PREFER)
    )
    (writer,) = world.cluster.serving("second")
    await world.set_availability(world.third, Availability.PAUSE)
    await rename(world, "second", DATABASE)

    await world.move()
    await world.until(lambda: world.nodes_of(DATABASE))

    assert [one.hostname for one in world.cluster.serving(DATABASE)] == [writer.hostname]
