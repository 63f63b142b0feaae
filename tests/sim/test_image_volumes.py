"""An image's VOLUME in failures, moves, backups, and rollbacks, on the simulated cluster."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.manager.backups.coverage import coverage
from swarmpy.manager.store.tables import BACKUPS, SERVICES
from swarmpy.model.old_formats import legacy_volumes
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import Availability, Defaults, FailureAction, UpdateState
from swarmpy.model.storage.image_volumes import for_one_replica, volume_name, with_image_volumes
from tests.sim import test_companions
from tests.sim.production import model as shop
from tests.sim.production.model import ADMIN, DATABASE, STACK
from tests.sim.test_backups import BY_HAND, DUMP
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario

APP = "shop_app"
STATE = volume_name(STACK, APP, "/state")


def app(suffix="-volume", mounts=()):
    spec = shop.initial_spec(DATABASE)
    container = replace(spec.task.container, image=spec.task.container.image + suffix, mounts=mounts, args=(APP,))
    return replace(spec, name=APP, task=replace(spec.task, container=container))


class World(test_companions.World):
    async def start(self, spec=None, **changes) -> None:
        """Start the application on `other`."""
        async with self.only(self.other):
            await self.create(spec or app(), APP, **changes)

    async def assert_has_every_write(self, node: str) -> None:
        await self.cluster.wait(30)
        (first,) = (one for one in self.cluster.serving(APP) if one.slot == 1)
        assert (first.node, STATE in first.volumes) == (node, True)
        assert self.disks.contents[node, STATE] == self.disks.writes[STATE]


scenario = partial(transfer_scenario, world_type=World)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_replica_waits_for_its_node_even_after_a_removal(world):
    await world.start()
    hostname = world.cluster.serving(APP)[0].hostname
    await world.set_availability(world.other, Availability.DRAIN)
    await world.cluster.wait(90)
    assert not world.nodes_of(APP)
    await world.cluster.call(ADMIN, "RemoveService", ref=APP)
    await world.create(app(), APP)
    assert not world.nodes_of(APP)
    await world.cluster.stop_leader()
    await world.cluster.elect_leader()
    await world.set_availability(world.other, Availability.ACTIVE)
    await world.assert_has_every_write(world.other)
    assert world.cluster.serving(APP)[0].hostname == hostname


@scenario
async def test_volume_can_be_moved(world):
    await world.start()
    await world.move(STATE, to_node=world.third)
    assert not (await world.ended()).error
    await world.assert_has_every_write(world.third)


@scenario
async def test_rollback_keeps_the_volume_that_the_failed_version_has_introduced(world):
    await world.start(app(""))
    update = replace(app().update, failure_action=FailureAction.ROLLBACK)
    async with world.only(world.other):
        await world.change(APP, task=app("-volume-crash").task, update=update)
        await world.until(lambda: world.cluster.service(APP).update_status.state is UpdateState.ROLLBACK_COMPLETED)
    assert world.cluster.service(APP).spec.task.container.image == app("").task.container.image
    await world.assert_has_every_write(world.other)


@pytest.mark.parametrize(("policy", "is_saved"), [(BY_HAND, True), (DUMP, False)], ids=["files", "dump"])
@scenario
async def test_backup_of_files_includes_the_volume_and_a_dump_ignores_it(world, policy, is_saved):
    await world.use(Defaults.SAFE)
    container = world.cluster.service(DATABASE).spec.task.container
    await world.update(container=replace(container, image=f"{container.image}-volume"))
    await world.back_up(policy)
    saved = {one.volume for one in world.cluster.store.view().all(BACKUPS) if one.latest and one.service == DATABASE}
    assert saved == {DATA, *([volume_name(STACK, DATABASE, "/state")] if is_saved else [])}
    await world.restore()
    await world.assert_runs_on_the_backup(world.home)


@scenario
async def test_dump_is_reported_if_the_data_is_in_an_image_volume_below_its_volume(world):
    await world.back_up(DUMP)
    database = world.cluster.service(DATABASE)
    (mount,) = database.spec.task.container.mounts
    await world.change_row(SERVICES, database.id, image_volumes=(f"{mount.target}/rows",))
    assert "a dump could not be restored" in coverage(world.cluster.store.view())[DATA].problem


@scenario
async def test_volume_of_release_0_5_goes_to_the_first_of_several_replicas(world):
    await world.start(replace(app(), task=for_one_replica(with_image_volumes(app(), ["/state"]).task, 1)))
    assert legacy_volumes(world.cluster.service(APP).spec) and not world.cluster.service(APP).image_volumes
    await world.change(APP, task=app().task, mode=ServiceMode(replicas=2))
    await world.assert_has_every_write(world.other)
    assert sorted(one.volumes for one in world.cluster.serving(APP)) == [[STATE], [f"{STATE}-2"]]


@scenario
async def test_redis_gets_its_volume_on_the_node_that_has_its_files(world, monkeypatch):
    redis = replace(app().task, container=replace(app().task.container, image="redis:8", args=()))
    with monkeypatch.context() as earlier_release:  # releases before 0.9.0 could store it without the volume
        earlier_release.setattr("swarmpy.manager.volumes.image_volumes.engine_volumes", lambda spec: ())
        async with world.only(world.other):
            await world.create(replace(app(), task=redis), APP)
    await world.cluster.wait(30)
    assert not world.cluster.service(APP).image_volumes
    async with world.only(world.third):
        await world.change(APP, task=replace(redis, container=replace(redis.container, env=("A=1",))))
    await world.cluster.wait(60)
    (task,) = world.cluster.serving(APP)
    assert (task.node, task.volumes) == (world.other, [volume_name(STACK, APP, "/data")])
