"""Operations that meet, on the simulated cluster of `production/`: who waits for whom, and that all of them end."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import operations_pb2
from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.access.caller import acting_as
from swarmpy.manager.api.operations import OperationsServicer
from swarmpy.manager.operations.waits import list_operations
from swarmpy.manager.store.tables import BACKUPS, VOLUME_TRANSFERS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.cluster.upgrade import UpgradeArchive, UpgradeState
from swarmpy.model.networking.mesh import MeshPhase, MeshSpec
from swarmpy.model.reports.operation import Operation
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.service_spec import Placement
from swarmpy.model.states import Availability, VolumeAffinity
from swarmpy.model.storage.volume_transfer import TransferStep
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.model import ADMIN, DATABASE, QUORUM, WEB
from tests.sim.test_backups import BY_HAND, DUMP, EVERY_MINUTE, BackupWorld
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario

REQUIRE = Placement(volume_affinity=VolumeAffinity.REQUIRE)


class CollisionWorld(BackupWorld):
    def operations(self) -> dict[str, Operation]:
        return {one.id: one for one in list_operations(self.cluster.store.view(), self.cluster.clock.now())}

    async def all_ended(self) -> None:
        await self.until(lambda: not self.operations(), always=self.has_one_writer)
        transfers = self.cluster.store.view().all(VOLUME_TRANSFERS)
        assert not [one.error for one in transfers if one.error and not one.is_test]

    async def start(self, kind: str, *nodes: str) -> None:
        """Start an operation that restarts at least these nodes."""
        if kind == "reboot":
            await self.reboot(*nodes)
        elif kind == "conversion":
            await self.cluster.call(ADMIN, "ConvertToMesh", mesh=to_proto(MeshSpec()))
        else:
            architecture = self.cluster.node(self.home).description.platform.arch
            archive = to_proto(UpgradeArchive("9.0.0", architecture, "0" * 64))
            await self.cluster.call(ADMIN, "Upgrades/StartUpgrade", archives=[archive])

    async def finalize(self) -> None:
        """Finalize the upgrade, if there is one."""
        if "upgrade" in self.operations():
            await self.until(lambda: self.operations()["upgrade"].step == UpgradeState.UPGRADED)
            await self.cluster.call(ADMIN, "Upgrades/ControlUpgrade", action="finalize")

    async def cancel_conversion(self) -> None:
        servicer = OperationsServicer(self.cluster.store, self.cluster.clock)
        with acting_as(ADMIN):
            await servicer.CancelOperation(
                operations_pb2.CancelOperationRequest(request_id="1", ref="conversion"), None
            )

    def restarted(self) -> set[str]:
        """Return the nodes that have been rebooted, upgraded or converted."""
        workers = self.cluster.workers.values()
        upgraded = (worker.name for worker in workers if worker.release.startswith("9.0.0"))
        return {*self.rebooted(), *upgraded, *(name for name in NODE_NAMES if self.cluster.node(name).is_on_mesh)}

    def member_on(self, node: str) -> str:
        (process,) = (one for one in self.cluster.serving(QUORUM) if one.node == node)
        return process.volumes[0]

    @property
    def spare(self) -> str:
        """The node without a member."""
        (name,) = set(NODE_NAMES) - {task.node_id for task in self.tasks_of(QUORUM)}
        return name

    def member_nodes(self) -> list[str]:
        """Return the members' nodes. The database's comes last."""
        return sorted(self.nodes_of(QUORUM), key=lambda name: name == self.home)

    async def proceed(self) -> None:
        await self.cluster.call(ADMIN, "ProceedService", ref=QUORUM)


scenario = partial(transfer_scenario, world_type=CollisionWorld)
each_restart = pytest.mark.parametrize("kind", ["reboot", "conversion", "upgrade"])


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@each_restart
@scenario
async def test_a_restart_waits_for_an_older_move(world, kind):
    world.disks.durations_s["copy"] = 120.0
    await world.move()
    await world.cluster.wait(1)
    await world.start(kind, world.home, world.other)
    await world.cluster.wait(100)
    waiting = [one for one in world.operations().values() if one.kind == kind]
    assert {(one.blocked_by, one.waits_for) for one in waiting} == {
        (f"move/{DATA}", f"waits for the move of volume {DATA} to end")
    }
    await world.until(lambda: world.transfer.has_ended, lambda: not world.restarted() & {world.home, world.other})
    await world.finalize()
    await world.all_ended()
    assert world.restarted() >= {world.home, world.other}
    await world.assert_runs_with_every_write(world.other)


@each_restart
@scenario
async def test_a_move_waits_for_an_older_restart_also_under_a_new_leader(world, kind):
    await world.start(kind, world.other, world.third)
    await world.cluster.wait(0)
    # The database is serving, and its node is done. The move of a replica that is down would go first, as a repair.
    await world.until(lambda: kind != "conversion" or world.other in world.restarted())
    await world.move(to_node=world.third)
    assert world.operations()[f"move/{DATA}"].waits_for.startswith(f"waits for the {kind} ")
    await world.cluster.elect_leader()
    await world.until(lambda: world.third in world.restarted(), lambda: len(world.copies()) == 1)
    await world.finalize()
    await world.all_ended()
    await world.assert_runs_with_every_write(world.third)


@scenario
async def test_a_reboot_waits_for_an_older_conversion(world):
    await world.start("conversion")
    await world.until(world.restarted)
    await world.reboot(world.home)
    await world.cluster.wait(1)
    assert world.message(world.home) == "waits for the conversion to the mesh to end"
    await world.until(lambda: "conversion" not in world.operations(), lambda: not world.rebooted())
    await world.all_ended()
    assert world.rebooted() == {world.home: 1}


@scenario
async def test_a_conversion_waits_for_older_reboots(world):
    await world.reboot(world.home, world.other)
    await world.start("conversion")
    await world.finish(lambda: not get_cluster(world.cluster.store.view()).mesh_status.problems)
    assert world.restarted() == {world.home, world.other}
    await world.all_ended()
    assert all(world.cluster.node(name).is_on_mesh for name in NODE_NAMES)


@pytest.mark.parametrize("is_drained_first", [True, False])
@scenario
async def test_the_reboots_do_not_wait_for_a_replica_whose_node_is_drained(world, is_drained_first):
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    await world.update(placement=REQUIRE)
    if is_drained_first:
        await world.set_availability(world.home, Availability.DRAIN)
        await world.cluster.wait(15)
    await world.reboot(world.home, world.other)
    await world.until(lambda: world.step(world.home) is RebootStep.REBOOTING)
    await world.set_availability(world.home, Availability.DRAIN)
    await world.all_ended()
    assert world.rebooted() == {world.home: 1, world.other: 1}
    await world.move()
    await world.all_ended()
    await world.assert_runs_with_every_write(world.other)


@scenario
async def test_a_cancel_clears_a_reboot_whose_replica_waits_for_its_data_anyway(world):
    await world.update(placement=REQUIRE)
    await world.reboot(world.home)
    await world.until(world.rebooted)
    await world.update(placement=replace(REQUIRE, constraints=(f"node.id!={world.home}",)))
    await world.cluster.wait(60)
    assert world.step(world.home) is RebootStep.RECOVERING
    await world.cancel()
    assert world.step(world.home) is None


@pytest.mark.parametrize("kind", ["reboot", "conversion"])
@scenario
async def test_a_restore_is_not_blocked_by_a_restart_that_waits_for_the_replica(world, kind):
    await world.back_up()
    await world.start(kind, world.home)
    await world.until(lambda: world.home in world.restarted())
    world.cluster.workers[world.home].fails_new_tasks = True
    await world.cluster.wait(60)
    assert world.cluster.node(world.home).maintenance_step is RebootStep.RECOVERING
    await world.restore()
    await world.until(lambda: world.transfer.is_committed)
    world.cluster.workers[world.home].fails_new_tasks = False
    await world.all_ended()
    await world.assert_runs_on_the_backup(world.home)


@scenario
async def test_a_node_that_is_being_drained_for_a_reboot_makes_way_for_a_restore(world):
    await world.back_up()
    await world.create(
        world.cluster.service(WEB).spec, "wide", mode=replace(world.cluster.service(WEB).spec.mode, replicas=8)
    )
    for name, worker in world.cluster.workers.items():
        worker.fails_new_tasks = name != world.home
    await world.reboot(world.home)
    await world.cluster.wait(30)
    assert world.step(world.home) is RebootStep.DRAINING
    await world.restore()
    await world.assert_runs_on_the_backup(world.home)
    for worker in world.cluster.workers.values():
        worker.fails_new_tasks = False
    await world.all_ended()
    assert world.rebooted() == {world.home: 1}


@scenario
async def test_a_member_is_moved_off_its_drained_node_ahead_of_the_reboot_that_waits_for_it(world):
    drained, rebooted, _ = world.member_nodes()
    volume, spare = world.member_on(drained), world.spare
    await world.set_availability(drained, Availability.DRAIN)
    await world.cluster.wait(15)
    await world.reboot(rebooted)
    await world.cluster.wait(5)
    await world.reboot(spare)
    await world.cluster.wait(30)
    assert world.step(rebooted) is RebootStep.WAITING
    await world.move(volume, to_node=spare)
    await world.all_ended()
    assert world.rebooted() == {rebooted: 1, spare: 1}


@scenario
async def test_a_swap_that_keeps_failing_does_not_block_the_reboot_that_may_fix_it(world):
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    world.disks.refusals["swap"] = precondition("the disk is read-only")
    await world.import_(world.home)
    await world.until(lambda: world.transfer.message == "the disk is read-only")
    await world.reboot(world.home)
    await world.until(world.rebooted)
    del world.disks.refusals["swap"]
    await world.all_ended()


@pytest.mark.parametrize("step", [TransferStep.COPYING, TransferStep.SYNCING, TransferStep.SWAPPING])
@scenario
async def test_a_replica_returns_to_its_old_node_if_the_destination_is_drained(world, step):
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    await world.move()
    await world.until(lambda: world.transfer.step is step)
    await world.set_availability(world.other, Availability.DRAIN)
    assert (await world.ended()).error == f"node {world.other} was drained or paused"
    await world.assert_runs_with_every_write(world.home)


@scenario
async def test_a_backup_pauses_no_member_while_another_is_missing(world):
    await world.back_up(name=QUORUM)
    lost, kept, _ = world.member_nodes()
    volume = world.member_on(kept)
    await world.lose(lost, loses_power=False)
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=QUORUM, work="backup")
    await world.cluster.wait(60)
    assert len(world.target.points[volume]) == 1
    assert world.operations()[f"backup/{volume}"].resume.command == ("service", "proceed", QUORUM)
    world.cluster.workers[lost].is_reachable = True
    await world.all_ended()
    assert len(world.target.points[volume]) == 2


@scenario
async def test_a_dump_needs_no_other_member(world):
    await world.back_up(DUMP, name=QUORUM)
    lost, kept, _ = world.member_nodes()
    await world.lose(lost, loses_power=False)
    await world.run(QUORUM)
    assert len(world.target.points[world.member_on(kept)]) == 2


@scenario
async def test_an_override_covers_the_backups_during_one_outage(world):
    await world.back_up(EVERY_MINUTE, name=QUORUM)
    lost, kept, _ = world.member_nodes()
    points = world.target.points[world.member_on(kept)]

    async def backups_in_three_minutes() -> int:
        before = len(points)
        await world.cluster.wait(180)
        return len(points) - before

    await world.lose(lost, loses_power=False)
    assert await backups_in_three_minutes() == 0
    await world.proceed()
    assert await backups_in_three_minutes() >= 3
    world.cluster.workers[lost].is_reachable = True
    await world.cluster.wait(30)
    await world.lose(lost, loses_power=False)
    assert await backups_in_three_minutes() == 0
    world.model.violations.clear()


@pytest.mark.parametrize("kind", ["reboot", "move"])
@scenario
async def test_one_override_lets_each_operation_stop_a_member(world, kind):
    lost, kept, _ = world.member_nodes()
    volume, spare = world.member_on(kept), world.spare
    await world.lose(lost, loses_power=False)
    with pytest.raises(SwarmError, match="waiting for a missing replica"):
        await world.proceed()
    await (world.reboot(kept) if kind == "reboot" else world.move(volume, to_node=spare))
    await world.cluster.wait(60)
    (operation,) = world.operations().values()
    assert f"run `swarmpy service proceed {QUORUM}`" in operation.waits_for
    assert not world.model.violations
    await world.proceed()
    await world.all_ended()
    world.model.violations.clear()


@pytest.mark.parametrize("kind", ["restore", "import"])
@pytest.mark.parametrize("ending", ["return", "override"])
@scenario
async def test_replacing_a_volume_does_not_stop_a_member_while_another_is_missing(world, kind, ending):
    await world.back_up(name=QUORUM)
    lost, kept, _ = world.member_nodes()
    volume = world.member_on(kept)
    await world.lose(lost, loses_power=False)
    await (world.restore(volume) if kind == "restore" else world.import_(kept, volume))
    await world.cluster.wait(60)
    assert not world.model.violations
    assert f"run `swarmpy service proceed {QUORUM}`" in world.operations()[f"{kind}/{volume}"].waits_for
    if ending == "return":
        world.cluster.workers[lost].is_reachable = True
    else:
        await world.proceed()
    await world.all_ended()
    assert bool(world.model.violations) == (ending == "override")
    world.model.violations.clear()


@each_restart
@scenario
async def test_a_restart_behind_a_restore_that_waits_for_a_member_follows_when_the_member_returns(world, kind):
    await world.back_up(name=QUORUM)
    failing, kept, _ = world.member_nodes()
    volume, worker = world.member_on(kept), world.cluster.workers[failing]
    worker.fails_new_tasks = True
    worker.crash(next(process for process in world.cluster.serving(QUORUM) if process.node == failing))
    await world.cluster.wait(5)
    await world.restore(volume)
    await world.start(kind, kept)
    await world.cluster.wait(60)
    assert "service proceed" in world.operations()[f"restore/{volume}"].waits_for
    assert kept not in world.restarted()
    worker.fails_new_tasks = False
    await world.until(lambda: kept in world.restarted())
    await world.finalize()
    await world.all_ended()


@scenario
async def test_a_restore_waits_for_the_member_whose_node_is_rebooting(world):
    await world.back_up(name=QUORUM)
    rebooted, kept, _ = world.member_nodes()
    volume = world.member_on(kept)
    await world.reboot(rebooted)
    await world.until(lambda: world.step(rebooted) is RebootStep.REBOOTING)
    await world.restore(volume)
    await world.until(lambda: world.transfer.is_committed)
    assert rebooted in {process.node for process in world.cluster.serving(QUORUM)}
    await world.all_ended()


@scenario
async def test_the_restore_of_a_missing_member_does_not_wait_for_another(world):
    await world.back_up(name=QUORUM)
    first, second, _ = world.member_nodes()
    volume, spare = world.member_on(first), world.spare
    await world.lose(first, loses_power=False)
    await world.lose(second, loses_power=False)
    await world.restore(volume, node=spare)
    await world.all_ended()
    assert world.member_on(spare) == volume
    world.model.violations.clear()


@scenario
async def test_backups_continue_while_a_move_only_copies(world):
    await world.back_up(EVERY_MINUTE)
    world.disks.durations_s["copy"] = 200.0
    await world.move()
    await world.cluster.wait(190)
    assert world.transfer.step is TransferStep.COPYING
    assert len(world.target.points[DATA]) >= 4
    await world.ended()
    await world.assert_runs_with_every_write(world.other)


@each_restart
@scenario
async def test_a_restart_waits_for_a_running_backup(world, kind):
    await world.back_up(replace(BY_HAND, mode=BackupMode.LIVE))
    await world.all_ended()
    world.target.duration_s = 120.0
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="backup")
    await world.cluster.wait(1)
    world.target.duration_s = 1.0
    await world.start(kind, world.home)
    await world.cluster.wait(110)
    assert world.home not in world.restarted()
    await world.finalize()
    await world.all_ended()
    assert world.target.calls.count(("save", DATA)) == len(world.target.points[DATA]) == 2


@each_restart
@scenario
async def test_backups_that_never_cease_do_not_starve_a_restart(world, kind):
    await world.back_up(EVERY_MINUTE, QUORUM)
    world.target.duration_s = 70.0
    await world.cluster.wait(90)
    nodes = world.member_nodes()
    await world.start(kind, *nodes)
    await world.until(lambda: world.restarted() >= set(nodes))
    assert not any(one.backup.error for one in world.cluster.store.view().all(BACKUPS))


@scenario
async def test_a_members_backup_ends_as_soon_as_another_member_fails(world):
    def started_at(volume):
        return world.status(volume).backup.running_since

    await world.back_up(BY_HAND, QUORUM)
    await world.all_ended()
    world.target.duration_s = 120.0
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=QUORUM, work="backup")
    await world.until(lambda: world.target.running)
    other, _, saved = sorted(world.cluster.serving(QUORUM), key=lambda one: started_at(one.volumes[0]))
    other.has_corrupt_data = world.cluster.workers[other.node].fails_new_tasks = True
    await world.until(lambda: sum(task.is_endpoint for task in world.tasks_of(QUORUM)) < 3)
    await world.cluster.wait(0.5)
    assert not started_at(saved.volumes[0])


@pytest.mark.parametrize("step", [None, RebootStep.DRAINING])
@scenario
async def test_a_conversion_that_is_canceled_before_any_switch_leaves_no_mesh(world, step):
    await world.start("conversion")
    nodes = partial(map, world.cluster.node, NODE_NAMES)
    await world.until(lambda: all(node.is_prepared_for_mesh for node in nodes()))
    if step is not None:
        for worker in world.cluster.workers.values():
            worker.fails_new_tasks = True
        await world.until(lambda: any(node.maintenance_step is step for node in nodes()))
        for worker in world.cluster.workers.values():
            worker.fails_new_tasks = False
    await world.cancel_conversion()
    await world.all_ended()
    await world.cluster.wait(15)
    assert get_cluster(world.cluster.store.view()).spec.mesh is None
    assert not any(node.mesh or node.description.mesh.public_key for node in nodes())
    await world.assert_runs_with_every_write(world.home)
    await world.start("conversion")
    await world.all_ended()
    assert world.restarted() == set(NODE_NAMES)


@scenario
async def test_a_conversion_that_is_canceled_later_holds_nothing_and_can_be_resumed(world):
    await world.start("conversion")
    await world.until(world.restarted)
    await world.cancel_conversion()
    await world.cluster.wait(120)
    assert len(world.restarted()) == 1
    operation = world.operations()["conversion"]
    assert (operation.step, operation.cancel) == ("canceled", None)
    assert "cannot leave the mesh" in operation.cancel_problem
    await world.move()
    await world.reboot(world.third)
    await world.until(lambda: world.step(world.third) is RebootStep.REBOOTING)
    await world.start("conversion")
    await world.all_ended()
    assert get_cluster(world.cluster.store.view()).mesh_status.phase is MeshPhase.ACTIVE
    await world.assert_runs_with_every_write(world.other)


@scenario
async def test_a_canceled_conversion_offers_no_resume_that_an_upgrade_would_refuse(world):
    await world.start("conversion")
    await world.until(world.restarted)
    await world.cancel_conversion()
    await world.cluster.wait(120)
    await world.start("upgrade")
    operation = world.operations()["conversion"]
    assert (operation.blocked_by, operation.resume) == ("upgrade", None)
    await world.finalize()
    await world.until(lambda: world.operations()["conversion"].resume)


async def lose_disk(world: CollisionWorld) -> None:
    """Boot the database's node without its volume."""
    world.cluster.workers[world.home].disconnect(loses_power=True)
    world.disks.delete(world.home, DATA)
    world.cluster.workers[world.home].is_reachable = True
    await world.cluster.wait(15)


@scenario
async def test_a_requested_backup_is_listed_while_its_data_is_missing(world):
    await world.back_up()
    world.target.hanging.add(DATA)
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="backup")
    await lose_disk(world)
    assert "no longer has the volume's data" in world.operations()[f"backup/{DATA}"].waits_for


@scenario
async def test_data_that_is_missing_from_a_drained_node_is_restored_on_another(world):
    await world.back_up()
    await lose_disk(world)
    await world.set_availability(world.home, Availability.DRAIN)
    (issue,) = (one for one in await world.cluster.issues() if one.condition == "data_missing")
    assert [one.command[0] for one in issue.remedies] == ["node", "volume", "service"]
    await world.restore()
    assert world.transfer.node_id != world.home
    await world.assert_runs_on_the_backup(world.transfer.node_id)
