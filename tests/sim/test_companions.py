"""Services that share data or must run together, in moves, drains and restores on the simulated cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import Mount, Placement, Resources, ServiceMode
from swarmpy.model.states import Availability, Defaults, MountType, VolumeAffinity
from tests.sim.production import model as shop
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.model import ADMIN, DATABASE, QUORUM
from tests.sim.test_backups import BY_HAND, DUMP, BackupWorld
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario

WORKER, NGINX, REDIS, QUEUE = "shop_worker", "shop_nginx", "shop_redis", "shop_queue"
WRITES, READS = (Mount(MountType.VOLUME, DATA, "/data", read_only=one) for one in (False, True))
OWN_VOLUME = Mount(MountType.VOLUME, QUEUE, "/queue")
BESIDE_DATABASE = (f"service=={DATABASE}",)
both_defaults = pytest.mark.parametrize("defaults", [Defaults.SAFE, Defaults.DOCKER], ids=["safe", "docker"])


class World(BackupWorld):
    def has_one_writer(self) -> bool:
        return True  # the sharers write too

    async def use(self, defaults: Defaults) -> None:
        (cluster,) = self.cluster.store.view().all(CLUSTERS)
        await self.change_row(CLUSTERS, cluster.id, spec=replace(cluster.spec, defaults=defaults))

    async def change_row(self, table, row_id: str, **changes) -> None:
        await self.cluster.store.update(lambda tx: tx.update(table, replace(tx.get(table, row_id), **changes)))

    async def add(self, name: str, *mounts: Mount, constraints=(), affinity=None, **fields) -> None:
        """Start a service on the database's node."""
        spec = shop.initial_spec(DATABASE)
        placement = Placement(constraints=constraints, **({"volume_affinity": affinity} if affinity else {}))
        container = replace(spec.task.container, mounts=mounts, args=(name,))
        task = replace(spec.task, container=container, placement=placement)
        async with nullcontext() if BESIDE_DATABASE[0] in constraints else self.only(self.home):
            await self.create(spec, name, task=task, **fields)

    @asynccontextmanager
    async def only(self, node: str) -> AsyncIterator[None]:
        """Let no other node take new tasks."""
        for availability in (Availability.PAUSE, Availability.ACTIVE):
            for name in (one for one in NODE_NAMES if one != node and self.cluster.node(one)):
                await self.set_availability(name, availability)
            if availability is Availability.PAUSE:
                yield

    def places(self, *services: str) -> set[str]:
        """Return the nodes of some services, with an empty name for any that does not run."""
        return {node for name in services for node in self.nodes_of(name) or [""]}

    async def assert_ends_on(self, node: str, *services: str) -> None:
        assert not (await self.ended()).error
        await self.cluster.wait(5)
        assert self.places(DATABASE, *services) == {node}

    async def let_worker_stray(self) -> list[int]:
        """Lose the host, and have the worker start on `other` without the data. Return what it writes there."""
        self.model.excused.add(DATA)
        async with self.without_groups(), self.only(self.other):
            await self.lose(self.home)
            await self.cluster.wait(15)
            if not self.nodes_of(WORKER):
                await self.cluster.call(ADMIN, "ReleaseService", ref=WORKER, slot=1)
            await self.until(lambda: self.nodes_of(WORKER) == [self.other])
        await self.cluster.wait(5)
        return list(self.disks.contents[self.other, DATA])

    async def drain_impact(self):
        return await self.cluster.call(ADMIN, "GetDrainImpact", ref=self.home, move_volumes=True)


scenario = partial(transfer_scenario, world_type=World)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@both_defaults
@pytest.mark.parametrize("mounts", [(), (WRITES,), (READS,), (OWN_VOLUME,)], ids=["none", "writes", "reads", "own"])
@scenario
async def test_a_service_moves_with_the_one_that_its_constraint_names(world, defaults, mounts):
    await world.use(defaults)
    await world.add(WORKER, *mounts, constraints=BESIDE_DATABASE)
    await world.move()
    await world.assert_ends_on(world.other, WORKER)
    assert all(world.disks.contents[world.other, one] == world.disks.writes[one] for one in (DATA, QUEUE))
    assert not await world.conditions()


@both_defaults
@scenario
async def test_a_volume_takes_along_the_service_that_its_replica_needs(world, defaults):
    await world.use(defaults)
    await world.add(REDIS, OWN_VOLUME, constraints=BESIDE_DATABASE)
    await world.move(QUEUE, to_node="")
    await world.assert_ends_on(world.transfer.node_id, REDIS)
    assert world.transfer.volumes == (QUEUE, DATA)


@pytest.mark.parametrize("fails", [False, True])
@scenario
async def test_a_needed_service_without_data_comes_along_and_returns_after_a_failure(world, fails):
    await world.add(WORKER)
    await world.add(REDIS, OWN_VOLUME, constraints=(f"service=={WORKER}",))
    if fails:
        world.disks.refusals["swap"] = precondition("no")
    await world.move(QUEUE)
    await world.ended()
    await world.cluster.wait(15)
    assert world.places(WORKER, REDIS) == {world.home if fails else world.other}


@scenario
async def test_a_needed_service_stays_if_the_new_node_has_a_replica_of_it(world):
    home, other, _ = world.nodes_of(QUORUM)
    world.home, members = home, world.cluster.serving(QUORUM)
    await world.add(REDIS, OWN_VOLUME, constraints=(f"service=={QUORUM}",))
    await world.move(QUEUE, to_node=other)
    assert ((await world.ended()).volumes, world.nodes_of(REDIS)) == ((QUEUE,), [other])
    assert world.cluster.serving(QUORUM) == members


@scenario
async def test_a_follower_without_data_that_cannot_come_along_blocks_no_move(world):
    await world.add(WORKER, constraints=(*BESIDE_DATABASE, f"node.id=={world.home}"))
    await world.move()
    await world.assert_ends_on(world.other)


@scenario
async def test_a_follower_with_data_that_cannot_come_along_is_named(world):
    await world.add(REDIS, OWN_VOLUME, constraints=(*BESIDE_DATABASE, f"node.id=={world.home}"))
    with pytest.raises(SwarmError, match=f"{REDIS} cannot run there"):
        await world.move()


@scenario
async def test_a_follower_with_data_that_is_deployed_during_the_copy_is_not_left_behind(world):
    world.disks.durations_s["copy"] = 30.0
    await world.move()
    await world.add(REDIS, OWN_VOLUME, constraints=BESIDE_DATABASE)
    assert f"volume {QUEUE} now has to move too" in (await world.ended()).error
    assert world.places(DATABASE, REDIS) == {world.home}


@both_defaults
@pytest.mark.parametrize("fails", [False, True])
@scenario
async def test_a_reader_moves_with_its_volumes_and_returns_after_a_failure(world, defaults, fails):
    await world.use(defaults)
    await world.add(REDIS, OWN_VOLUME)
    await world.add(NGINX, READS, replace(OWN_VOLUME, read_only=True), mode=ServiceMode(replicas=2))
    if fails:
        world.disks.refusals["swap"] = precondition("no")
    await world.move()
    await world.ended()
    await world.cluster.wait(15)
    assert world.places(DATABASE, REDIS, NGINX) == {world.home if fails else world.other}


@scenario
async def test_a_reader_does_not_move_without_a_volume_that_was_filled_by_hand(world):
    await world.add(NGINX, READS, replace(OWN_VOLUME, read_only=True))
    async with world.without_groups():
        with pytest.raises(SwarmError, match=f"also reads {QUEUE}"):
            await world.move()
    await world.move(QUEUE, from_node=world.home)
    await world.assert_ends_on(world.other, NGINX)


@both_defaults
@scenario
async def test_a_reader_returns_to_a_volume_that_is_restored_in_place(world, defaults):
    await world.use(defaults)
    await world.add(NGINX, READS, mode=ServiceMode(replicas=2))
    await world.back_up()
    await world.restore()
    await world.assert_ends_on(world.home, NGINX)


@both_defaults
@scenario
async def test_a_drain_with_volumes_warns_of_no_service_that_moves_along(world, defaults):
    await world.use(defaults)
    await world.add(REDIS, OWN_VOLUME, constraints=BESIDE_DATABASE)
    await world.add(NGINX, READS)
    impact = await world.drain_impact()
    assert ({DATA, QUEUE} <= set(impact.volumes), impact.warnings) == (True, [])


@scenario
async def test_a_drain_leaves_the_volume_of_a_member_for_which_no_other_node_has_a_place(world):
    world.home = world.nodes_of(QUORUM)[0]
    await world.update(QUORUM, placement=Placement(max_replicas=1))
    await world.cluster.wait(60)
    assert any("member" in volume for volume in (await world.drain_impact()).volumes)
    (free,) = set(NODE_NAMES) - set(world.nodes_of(QUORUM))
    await world.set_availability(free, Availability.DRAIN)
    impact = await world.drain_impact()
    assert not any("member" in volume for volume in impact.volumes)
    assert any(f"{QUORUM}." in warning and "will not run" in warning for warning in impact.warnings)


@both_defaults
@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("mounts", [(), (WRITES,), (READS,)], ids=["none", "writes", "reads"])
@scenario
async def test_a_lost_volume_is_restored_with_the_services_that_wait_for_it(world, defaults, mounts, is_removed):
    await world.use(defaults)
    await world.add(WORKER, *mounts, constraints=BESIDE_DATABASE)
    await world.back_up()
    await world.lose(world.home)
    if is_removed:
        await world.cluster.store.update(lambda tx: tx.delete(NODES, world.home))
    await world.cluster.wait(15)
    await world.restore()
    await world.assert_ends_on(world.transfer.node_id, WORKER)


@both_defaults
@pytest.mark.parametrize("policy", [BY_HAND, DUMP], ids=["files", "dump"])
@pytest.mark.parametrize("named", [[DATA], [QUEUE], [QUEUE, DATA]], ids=["needed", "follower", "both"])
@scenario
async def test_the_lost_volumes_of_services_that_run_together_are_restored_together(world, defaults, policy, named):
    await world.use(defaults)
    await world.back_up(policy)
    await world.add(REDIS, OWN_VOLUME, constraints=(*BESIDE_DATABASE, f"node.id!={world.other}"), backup=BY_HAND)
    await world.run(REDIS)
    await world.lose(world.home)
    await world.restore(*named)
    await world.assert_ends_on(node := world.transfer.node_id, REDIS)
    assert all(world.disks.contents[node, one][: len(world.saved(one))] == world.saved(one) for one in (DATA, QUEUE))


@scenario
async def test_a_restore_says_what_to_do_about_a_needed_service_without_a_backup(world):
    await world.use(Defaults.SAFE)
    await world.add_target()
    await world.add(REDIS, OWN_VOLUME, constraints=BESIDE_DATABASE, backup=BY_HAND)
    await world.run(REDIS)
    await world.lose(world.home)
    with pytest.raises(SwarmError, match=f"swarmpy service abandon-data {DATABASE}"):
        await world.restore(QUEUE)
    world.model.excused.add(DATA)
    await world.cluster.call(ADMIN, "ReleaseService", ref=DATABASE)
    await world.until(lambda: world.nodes_of(DATABASE))
    await world.restore(QUEUE)
    await world.assert_ends_on(world.transfer.node_id, REDIS)


@scenario
async def test_a_move_is_refused_if_the_replicas_fit_on_the_node_only_one_at_a_time(world):
    for name, nano_cpus in ((world.home, 4), (world.other, 3)):
        description = replace(world.cluster.node(name).description, resources=Resources(nano_cpus * 10**9))
        await world.change_row(NODES, name, description=description)
    await world.add(WORKER, constraints=BESIDE_DATABASE)
    for name in (DATABASE, WORKER):
        await world.update(name, reservations=Resources(2 * 10**9))
    with pytest.raises(SwarmError, match="together, the replicas reserve more"):
        await world.move()


@scenario
async def test_a_released_volume_is_left_out_of_a_restore(world):
    await world.back_up()
    await world.add(REDIS, OWN_VOLUME, constraints=BESIDE_DATABASE, backup=BY_HAND)
    await world.run(REDIS)
    await world.lose(world.home)
    world.model.excused.add(QUEUE)
    await world.cluster.call(ADMIN, "ReleaseService", ref=REDIS)
    await world.restore()
    await world.assert_ends_on(world.transfer.node_id, REDIS)
    assert world.transfer.volumes == (DATA,)


@scenario
async def test_volumes_that_are_missing_from_their_node_are_restored_together(world):
    await world.back_up()
    await world.add(REDIS, OWN_VOLUME, constraints=BESIDE_DATABASE, backup=BY_HAND)
    await world.run(REDIS)
    await world.lose(world.home)
    worker = world.cluster.workers[world.home]
    for volume in (DATA, QUEUE):
        world.disks.delete(world.home, volume)
    worker.returns_at = world.cluster.clock.now()
    await world.cluster.wait(15)
    await world.restore(QUEUE)
    await world.assert_ends_on(world.home, REDIS)


@both_defaults
@pytest.mark.parametrize("backup", [None, BY_HAND], ids=["without-backups", "with-backups"])
@scenario
async def test_a_restore_goes_to_a_sharer_that_has_started_empty_and_keeps_its_writes(world, defaults, backup):
    await world.use(defaults)
    await world.back_up()
    await world.add(WORKER, WRITES, backup=backup)
    written = await world.let_worker_stray()
    await world.restore()
    await world.assert_ends_on(world.other, WORKER)
    assert world.disks.contents[world.other, DATA][: len(world.saved())] == world.saved()
    assert world.disks.contents[world.other, *world.transfer.kept][: len(written)] == written


@scenario
async def test_a_restore_takes_the_lost_data_although_a_sharer_has_saved_what_it_wrote_since(world):
    await world.use(Defaults.DOCKER)
    await world.back_up()
    await world.add(WORKER, WRITES, backup=BY_HAND)
    await world.let_worker_stray()
    await world.run(WORKER)
    assert world.target.points[f"{DATA}.at-{world.other}"]
    await world.restore()
    await world.assert_ends_on(world.other, WORKER)
    assert world.disks.contents[world.other, DATA][: len(world.saved())] == world.saved()


@both_defaults
@pytest.mark.parametrize("host_returns", [False, True])
@scenario
async def test_a_restore_to_another_node_fetches_that_sharer_and_reports_its_writes(world, defaults, host_returns):
    await world.back_up()
    await world.add(WORKER, WRITES)
    written = await world.let_worker_stray()
    await world.use(defaults)
    await world.cluster.call(ADMIN, "AcknowledgeData", ref=WORKER)
    if host_returns:
        world.model.excused.add(DATA)
        world.cluster.workers[world.home].returns_at = world.cluster.clock.now()
        await world.until(lambda: world.nodes_of(DATABASE))
    await world.restore(node="" if host_returns else world.third)
    await world.assert_ends_on(world.home if host_returns else world.third, WORKER)
    assert world.disks.contents[world.other, DATA][: len(written)] == written
    assert f"volume {DATA} on node {world.other}" in world.transfer.message
    assert Condition.DATA_LEFT_BEHIND in await world.conditions()


@scenario
async def test_a_sharer_with_new_data_of_its_own_is_not_taken_from_it(world):
    await world.back_up()
    await world.add(WORKER, WRITES, OWN_VOLUME)
    world.model.excused.add(QUEUE)
    await world.let_worker_stray()
    with pytest.raises(SwarmError, match=f"also has data in volume {QUEUE} on node {world.other}: choose that node"):
        await world.restore(node=world.third)
    await world.restore()
    await world.assert_ends_on(world.other, WORKER)


@scenario
async def test_a_restore_fetches_a_reader_that_has_started_elsewhere(world):
    await world.add(NGINX, READS)
    await world.back_up()
    world.model.excused.add(DATA)
    async with world.without_groups(), world.only(world.other):
        await world.lose(world.home)
        await world.until(lambda: world.nodes_of(NGINX))
    await world.restore(node=world.third)
    await world.assert_ends_on(world.third, NGINX)


@pytest.mark.parametrize("may_follow", [True, False])
@scenario
async def test_a_running_reader_rejoins_its_group_after_the_writer_has_moved(world, may_follow):
    await world.use(Defaults.SAFE)
    await world.add(NGINX, READS, constraints=() if may_follow else (f"node.id!={world.other}",))
    reader = world.cluster.serving(NGINX)
    world.model.excused.add(DATA)
    placement = Placement(constraints=(f"node.id=={world.other}",), volume_affinity=VolumeAffinity.PREFER)
    await world.update(placement=placement)
    await world.cluster.wait(15)
    assert world.nodes_of(DATABASE) == [world.other]
    assert world.nodes_of(NGINX) == [world.other] if may_follow else world.cluster.serving(NGINX) == reader
