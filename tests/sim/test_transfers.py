"""Volume transfers on the simulated cluster of `production/`: a real manager, simulated nodes and virtual time."""

from __future__ import annotations

import asyncio
import functools
import random

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.store.tables import NODES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.volumes.transfers.loop import START_TIMEOUT_S
from swarmpy.model.spec.service_spec import Mount, Placement, RestartPolicy, ServiceMode
from swarmpy.model.states import Availability, ModeKind, MountType, NodeState, RestartCondition, TaskState
from swarmpy.model.states import VolumeAffinity as Affinity
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production import model as shop
from tests.sim.production.cluster import MANAGER, NODE_NAMES, simulated_cluster
from tests.sim.production.model import ADMIN, DATABASE, DEPLOYER, QUORUM, Model
from tests.sim.production.operations import Operations
from tests.sim.production.rules import TaskObserver
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.sim.test_reboots import Shop

DATA, ARCHIVE = "shop_data", [-1, -2]
CALLS = ("prepare", "copy", "final copy", "swap", "set aside", "remove")


class World(Shop):
    """The database starts on `home`. `other` and `third` are two more nodes."""

    def __init__(self, cluster, model) -> None:
        super().__init__(cluster, model)
        self.disks = cluster.disks
        (self.home,) = self.nodes_of(DATABASE)
        self.other, self.third, _ = (name for name in NODE_NAMES if name != self.home)

    @property
    def transfer(self) -> VolumeTransfer:
        transfers = (one for one in self.cluster.store.view().all(VOLUME_TRANSFERS) if not one.is_test)
        return max(transfers, key=lambda one: one.created_at)

    async def move(self, name=DATA, **fields) -> None:
        await self.cluster.call_transfers(ADMIN, "MoveVolume", name=name, **{"to_node": self.other, **fields})

    async def import_(self, node: str, name=DATA) -> None:
        self.disks.put(node, VolumeTransfer(id="upload").staging_name(name), ARCHIVE)
        await self.cluster.call_transfers(ADMIN, "ImportVolume", name=name, node=node, transfer_id="upload")

    async def cancel_transfer(self) -> None:
        await self.cluster.call_transfers(ADMIN, "CancelTransfer", name=DATA)

    async def ended(self) -> VolumeTransfer:
        await self.until(lambda: self.transfer.has_ended, always=self.has_one_writer)
        return self.transfer

    def has_one_writer(self) -> bool:
        processes = (one for worker in self.cluster.workers.values() for one in worker.processes.values())
        return sum(one.status.state is TaskState.RUNNING and DATA in one.volumes for one in processes) <= 1

    def copies(self, prefix=DATA) -> list[tuple[str, str]]:
        """Return the volumes with this prefix on all nodes, without the ids in their names."""
        workers = self.cluster.workers.values()
        return sorted((one.name, v.partition("-")[0]) for one in workers for v in one.volumes if v.startswith(prefix))

    async def assert_runs_with_every_write(self, node: str) -> None:
        await self.until(lambda: self.nodes_of(DATABASE), always=self.has_one_writer)
        assert self.nodes_of(DATABASE) == [node]
        assert self.disks.contents[node, DATA] == self.disks.writes[DATA]

    async def update(self, name=DATABASE, **task_fields) -> None:
        old = self.cluster.service(name)
        spec = to_proto(replace(old.spec, task=replace(old.spec.task, **task_fields)))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)
        await self.cluster.wait(15)

    async def mount(self, *mounts: Mount) -> None:
        container = self.cluster.service(DATABASE).spec.task.container
        await self.update(container=replace(container, mounts=(*container.mounts, *mounts)))

    async def lose(self, node: str, *, loses_power=True) -> None:
        self.cluster.workers[node].disconnect(loses_power=loses_power)
        await self.until(lambda: self.cluster.node(node).state is NodeState.DOWN)


def scenario(test, world_type=World, new_random_bytes=lambda: None, has_shop=True):
    async def run(**parameters) -> None:
        model = Model()
        observer = TaskObserver(model)
        async with simulated_cluster(observer, new_random_bytes()) as cluster:
            observer.cluster = cluster
            if has_shop:
                await Operations(cluster, model, random.Random(0)).create_stack()
                await cluster.wait(10)
            await test(world_type(cluster, model), **parameters)
            assert not model.violations

    @functools.wraps(test)
    def wrapper(world: None, **parameters) -> None:
        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(run(**parameters))

    return wrapper


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_a_move_takes_every_write_along_and_deletes_the_source(world: World) -> None:
    await world.move()
    await world.until(lambda: world.transfer.step is TransferStep.STARTING, always=world.has_one_writer)
    await world.until(lambda: world.nodes_of(DATABASE))
    assert (world.home, f"{DATA}.replaced") in world.copies()

    assert not (await world.ended()).details
    await world.assert_runs_with_every_write(world.other)
    assert world.copies() == [(world.other, DATA)]
    assert not any(task.volume_warning for task in world.cluster.store.view().all(TASKS))
    assert not await world.conditions()

    await world.move(to_node=world.home)
    assert not (await world.ended()).details
    await world.cluster.call(ADMIN, "RestartService", ref=DATABASE)
    await world.cluster.wait(15)
    await world.assert_runs_with_every_write(world.home)


@pytest.mark.parametrize("call", CALLS)
@scenario
async def test_a_new_leader_completes_the_move(world: World, call: str) -> None:
    reached = asyncio.Event()

    async def hang() -> None:
        reached.set()
        await asyncio.Event().wait()

    world.disks.faults[call] = hang
    await world.move()
    await world.until(reached.is_set, always=world.has_one_writer)
    await world.cluster.elect_leader()
    assert not (await world.ended()).error
    await world.assert_runs_with_every_write(world.other)
    assert world.copies() == [(world.other, DATA)]


@pytest.mark.parametrize("outage_s", [3, 30])
@pytest.mark.parametrize("side", ["home", "other"])
@pytest.mark.parametrize("call", CALLS)
@scenario
async def test_no_write_is_lost_when_a_node_fails(world: World, call: str, side: str, outage_s: float) -> None:
    if call not in ("final copy", "swap"):  # a running replica waits for its node only with this setting
        await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    worker = world.cluster.workers[getattr(world, side)]

    async def fail() -> None:
        worker.disconnect(loses_power=True)
        worker.returns_at = world.cluster.clock.now() + outage_s

    world.disks.faults[call] = fail
    await world.move()
    transfer = await world.ended()
    await world.until(lambda: worker.is_reachable, always=world.has_one_writer)
    await world.assert_runs_with_every_write(world.other if transfer.is_committed else world.home)
    assert not transfer.error or outage_s > 3


@pytest.mark.parametrize("call", ["prepare", "copy", "final copy", "swap"])
@scenario
async def test_the_replica_returns_to_its_data_after_an_error(world: World, call: str) -> None:
    (before,) = world.cluster.serving(DATABASE)
    world.disks.refusals[call] = SwarmError(Code.RESOURCE_EXHAUSTED, "the disk is full")
    await world.move()
    assert (await world.ended()).details == "the disk is full"
    await world.assert_runs_with_every_write(world.home)
    assert (world.cluster.serving(DATABASE) == [before]) == (call in ("prepare", "copy"))
    assert world.copies() == [(world.home, DATA)]


@pytest.mark.parametrize("call", ["copy", "final copy", "swap", "set aside"])
@scenario
async def test_cancel_goes_back_only_before_the_commit(world: World, call: str) -> None:
    world.disks.faults[call] = world.cancel_transfer
    await world.move()
    transfer = await world.ended()
    assert (transfer.status_text, transfer.is_committed) == ("canceled", call == "set aside")
    await world.assert_runs_with_every_write(world.other if transfer.is_committed else world.home)


@scenario
async def test_a_failed_move_does_not_start_the_replica_empty_when_its_node_was_paused(world: World) -> None:
    await world.set_availability(world.home, Availability.PAUSE)
    world.disks.refusals["swap"] = precondition("no")
    await world.move()
    await world.ended()
    await world.cluster.wait(30)
    assert not world.nodes_of(DATABASE)
    await world.set_availability(world.home, Availability.ACTIVE)
    await world.assert_runs_with_every_write(world.home)


@scenario
async def test_the_source_is_kept_if_the_new_task_never_becomes_ready(world: World) -> None:
    world.cluster.workers[world.other].fails_new_tasks = True
    await world.move()
    await world.cluster.wait(START_TIMEOUT_S)
    transfer = await world.ended()
    hint = "it has failed: see `swarmpy service logs shop_db`"
    assert transfer.error == f"after 10m0s, it still waits for shop_db.1 to be ready; {hint}"
    assert transfer.replaced_name(DATA) in transfer.message
    assert world.copies() == sorted([(world.home, f"{DATA}.replaced"), (world.other, DATA)])


@pytest.mark.parametrize("delay_s", [0.0, 0.05, 0.1, 0.15])
@scenario
async def test_cancel_ends_a_wait_at_once(world: World, delay_s: float) -> None:
    """Either the wait or the check for aborts sees the cancellation first."""

    async def shift_the_wait() -> None:
        await world.cluster.clock.sleep(0.1)

    world.cluster.workers[world.other].fails_new_tasks = True
    world.disks.faults["set aside"] = shift_the_wait
    await world.move()
    await world.until(lambda: world.transfer.message.startswith("waits for shop_db.1 to be ready"))
    await world.cluster.clock.sleep(delay_s)
    await world.cancel_transfer()
    await world.cluster.wait(1)
    assert world.transfer.status_text == "canceled"


@scenario
async def test_an_update_during_the_stop_starts_no_task_before_the_commit(world: World) -> None:
    async def restart() -> None:
        await world.cluster.call(ADMIN, "RestartService", ref=DATABASE)
        await world.cluster.clock.sleep(20)
        tasks = world.cluster.store.view().find(TASKS, "service_id", world.cluster.service(DATABASE).id)
        assert {task.pending_reason.partition(":")[0] for task in tasks if task.is_wanted} == {
            "waits for the move of volume shop_data"
        }

    world.disks.faults["final copy"] = restart
    await world.move()
    assert not (await world.ended()).error
    await world.assert_runs_with_every_write(world.other)


async def _deploy(world: World) -> None:
    old = world.cluster.service(DATABASE)
    task = replace(old.spec.task, container=replace(old.spec.task.container, image=shop.image(old.spec_version)))
    spec = to_proto(replace(old.spec, task=task))
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)


async def _roll_back(world: World) -> None:
    old = world.cluster.service(DATABASE)
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, rollback=True)


INTERRUPTIONS = {
    "update": _deploy,
    "rollback": _roll_back,
    "reboot source": lambda world: world.reboot(world.home),
    "reboot destination": lambda world: world.reboot(world.other),
}


@pytest.mark.parametrize("interruption", INTERRUPTIONS)
@pytest.mark.parametrize("call", ["copy", "final copy", "set aside"])
@scenario
async def test_no_write_is_lost_to_another_operation_during_a_move(world: World, call: str, interruption: str) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    await _deploy(world)
    await world.cluster.wait(15)
    world.disks.faults[call] = functools.partial(INTERRUPTIONS[interruption], world)
    await world.move()
    transfer = await world.ended()
    await world.until(lambda: not any(map(world.step, NODE_NAMES)), always=world.has_one_writer)
    await world.assert_runs_with_every_write(world.other if transfer.is_committed else world.home)
    assert not transfer.error or interruption.startswith("reboot")


@scenario
async def test_a_move_fails_if_its_source_is_replaced_after_the_stop(world: World) -> None:
    async def replace_source() -> None:
        world.cluster.workers[world.home].ensure_volume(DATA, created_at=world.cluster.clock.now())

    await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    world.disks.faults["final copy"] = replace_source
    await world.move()
    assert "no longer has the data" in (await world.ended()).error
    assert not world.nodes_of(DATABASE)
    kept = world.transfer.staging_name(DATA)
    assert kept in world.transfer.message
    assert world.disks.contents[world.other, kept] == world.disks.writes[DATA]


@scenario
async def test_an_import_gets_its_replica_although_the_volume_is_removed_meanwhile(world: World) -> None:
    async def scale(replicas: int) -> None:
        old = world.cluster.service(DATABASE)
        spec = to_proto(replace(old.spec, mode=ServiceMode(replicas=replicas)))
        await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)

    world.model.excused.add(DATA)
    elsewhere = Placement(constraints=(f"node.id=={world.third}",), volume_affinity=Affinity.PREFER)
    await world.update(placement=elsewhere)  # an older copy stays at home
    await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    world.disks.durations_s["swap"] = 5.0
    await world.import_(world.third)
    await world.until(lambda: world.transfer.step is TransferStep.SWAPPING)
    await scale(0)
    await world.cluster.wait(1)
    world.disks.delete(world.third, DATA, gives_up_data=True)
    await scale(1)
    await world.until(lambda: world.transfer.is_committed and world.nodes_of(DATABASE))
    assert world.nodes_of(DATABASE) == [world.third]
    assert world.disks.contents[world.third, DATA][:2] == ARCHIVE


@scenario
async def test_the_copy_of_a_canceled_import_is_not_taken_for_newer_data(world: World) -> None:
    await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    await world.lose(world.home)
    world.disks.delete(world.home, DATA, gives_up_data=False)
    world.cluster.workers[world.home].is_reachable = True
    await world.cluster.wait(5)
    world.disks.faults["swap"] = world.cancel_transfer
    await world.import_(world.other)
    assert not (await world.ended()).is_committed
    remedies = [one for issue in await world.cluster.issues() for one in issue.remedies if "adopt" in one.command]
    assert [one.gives_up_data for one in remedies] == [True]


@scenario
async def test_a_replica_that_has_failed_over_during_the_copy_ends_the_move(world: World) -> None:
    async def drain() -> None:
        world.model.excused.add(DATA)
        await world.update(
            placement=Placement(constraints=(f"node.id=={world.third}",), volume_affinity=Affinity.PREFER)
        )

    world.disks.faults["copy"] = drain
    await world.move()
    assert (await world.ended()).error.startswith("the newest data of shop_data is on node")
    assert (world.home, DATA) in world.copies()


@scenario
async def test_all_volumes_of_a_replica_move_together(world: World) -> None:
    await world.mount(Mount(type=MountType.VOLUME, source="shop_wal", target="/wal"))
    await world.move("shop_wal")
    assert (await world.ended()).volumes == ("shop_wal", DATA)
    await world.assert_runs_with_every_write(world.other)
    assert world.disks.contents[world.other, "shop_wal"] == world.disks.writes["shop_wal"]


@scenario
async def test_members_move_one_at_a_time(world: World) -> None:
    (free,) = set(NODE_NAMES) - set(world.nodes_of(QUORUM))
    for slot in (1, 2):
        await world.move(f"shop_member{slot}", to_node=free)
    transfers = functools.partial(world.cluster.store.view().all, VOLUME_TRANSFERS)
    await world.until(lambda: all(one.has_ended for one in transfers()), lambda: len(world.nodes_of(QUORUM)) >= 2)
    assert world.nodes_of(QUORUM).count(free) == 2


@scenario
async def test_a_move_waits_for_a_job_that_uses_the_volume(world: World) -> None:
    spec, job = shop.initial_spec(DATABASE), ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)
    here = Placement(constraints=(f"node.id=={world.home}",))
    await world.create(replace(spec, task=replace(spec.task, placement=here)), "dump", mode=job)
    await world.move(to_node=world.other)
    await world.cluster.wait(20)
    assert (world.transfer.message, world.nodes_of(DATABASE)) == ("waits for the job dump to finish", [world.home])
    await world.cluster.call(ADMIN, "RemoveService", ref="dump")
    await world.cluster.wait(0)
    assert not (await world.ended()).error
    await world.assert_runs_with_every_write(world.other)


@scenario
async def test_the_volume_of_a_removed_service_moves_and_is_found_again(world: World) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.cluster.wait(5)
    await world.move(to_node=world.third)
    assert not (await world.ended()).details
    await world.create(shop.initial_spec(DATABASE), DATABASE)
    await world.assert_runs_with_every_write(world.third)


@scenario
async def test_an_import_in_place_keeps_the_previous_data(world: World) -> None:
    await world.import_(world.home)
    transfer = await world.ended()
    assert world.nodes_of(DATABASE) == [world.home]
    old, new = world.disks.contents[world.home, *transfer.kept], world.disks.contents[world.home, DATA]
    assert new[:2] == ARCHIVE
    assert old + new[2:] == world.disks.writes[DATA]


@scenario
async def test_a_swap_in_place_only_goes_forward(world: World) -> None:
    world.disks.refusals["swap"] = precondition("the disk is full")
    await world.import_(world.home)
    await world.cluster.wait(60)
    assert (world.transfer.message, world.nodes_of(DATABASE)) == ("the disk is full", [])
    with pytest.raises(SwarmError, match="cannot be canceled: the disk is full"):
        await world.cancel_transfer()
    world.disks.refusals.clear()
    assert not (await world.ended()).error
    assert world.disks.contents[world.home, DATA][:2] == ARCHIVE


@pytest.mark.parametrize("is_removed", [False, True])
@scenario
async def test_new_data_replaces_that_of_a_lost_node(world: World, is_removed: bool) -> None:
    await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    await world.lose(world.home, loses_power=False)
    if is_removed:
        await world.cluster.store.update(lambda tx: tx.delete(NODES, world.home))
    await world.import_(world.other)
    await world.until(lambda: world.transfer.has_ended)
    assert (world.transfer.error, world.nodes_of(DATABASE)) == ("", [world.other])
    assert world.disks.contents[world.other, DATA][:2] == ARCHIVE
    if not is_removed:
        world.cluster.workers[world.home].is_reachable = True
        await world.until(world.has_one_writer)
        await world.cluster.call(ADMIN, "RestartService", ref=DATABASE)
        await world.cluster.wait(15)
        assert world.nodes_of(DATABASE) == [world.other]


@pytest.mark.parametrize("node", NODE_NAMES)
@scenario
async def test_a_later_service_finds_a_volume_that_was_imported_under_a_new_name(world: World, node: str) -> None:
    await world.import_(node, "copy")
    assert not (await world.ended()).details
    spec = shop.initial_spec(DATABASE)
    container = replace(spec.task.container, mounts=(Mount(type=MountType.VOLUME, source="copy", target="/data"),))
    await world.create(replace(spec, task=replace(spec.task, container=container)), "audit")
    assert world.nodes_of("audit") == [node]


async def _constrain(world: World) -> None:
    await world.update(placement=Placement(constraints=(f"node.id=={world.home}",)))


async def _bind_directory(world: World) -> None:
    await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    await world.mount(Mount(type=MountType.BIND, source="/srv/wal", target="/wal"))


async def _add_reader(world: World) -> None:
    spec = shop.initial_spec(DATABASE)
    container = replace(spec.task.container, mounts=(replace(spec.task.container.mounts[0], read_only=True),))
    here = Placement(constraints=(f"node.id=={world.home}",))
    await world.create(replace(spec, task=replace(spec.task, container=container, placement=here)), "reader")


async def _downgrade(world: World, node_id: str, version: str) -> None:
    description = replace(world.cluster.node(node_id).description, engine_version=version)
    await world.change(NODES, node_id, description=description)


async def _leave_data_on_the_target(world: World) -> None:
    world.model.excused.add(DATA)
    await world.update(placement=Placement(volume_affinity=Affinity.PREFER))
    await world.set_availability(world.home, Availability.DRAIN)
    await world.cluster.wait(15)
    await world.set_availability(world.home, Availability.ACTIVE)
    world.other = world.home


REFUSALS = {
    "has left earlier data there": _leave_data_on_the_target,
    "shop_db cannot run there": _constrain,
    "also has data in directory /srv/wal": _bind_directory,
    "reader cannot run there": _add_reader,
    "is too old for this swarm": lambda w: _downgrade(w, w.other, "0.7.0"),
    "would not let it start again": lambda w: w.update(restart=RestartPolicy(condition=RestartCondition.NONE)),
    "its availability is pause": lambda w: w.set_availability(w.other, Availability.PAUSE),
    "the node is down": lambda w: w.lose(w.other),
    "the move of volume shop_data has not ended": lambda w: w.move(to_node=w.third),
}


@pytest.mark.parametrize("message", REFUSALS)
@scenario
async def test_a_move_that_cannot_succeed_is_refused(world: World, message: str) -> None:
    await REFUSALS[message](world)
    with pytest.raises(SwarmError, match=message):
        await world.move()


@scenario
async def test_a_dry_run_chooses_a_node_and_names_the_replicas(world: World) -> None:
    for name in set(NODE_NAMES) - {world.home, world.third}:
        await world.set_availability(name, Availability.PAUSE)
    response = await world.cluster.call_transfers(ADMIN, "MoveVolume", name=DATA, dry_run=True)
    assert (from_proto(response.transfer, VolumeTransfer).node_id, response.replicas) == (world.third, ["shop_db.1"])
    assert not world.cluster.store.view().all(VOLUME_TRANSFERS)


async def place_data(world: World, node: str) -> None:
    if world.nodes_of(DATABASE) != [node]:
        await world.move(to_node=node)
        await world.ended()


async def update_as_deployer(world: World) -> None:
    old = world.cluster.service(DATABASE)
    task = replace(old.spec.task, container=replace(old.spec.task.container, image=shop.image(1)))
    spec = to_proto(replace(old.spec, task=task))
    await world.cluster.call(DEPLOYER, "UpdateService", service_id=old.id, version=old.version, spec=spec)


@pytest.mark.parametrize("step", [TransferStep.COPYING, TransferStep.SYNCING])
@scenario
async def test_a_deployer_is_refused_while_the_data_moves_to_a_manager(world: World, step: TransferStep) -> None:
    await place_data(world, "w1")
    await world.move(to_node=MANAGER)
    await world.until(lambda: world.transfer.step is step)

    with pytest.raises(SwarmError, match="volume shop_data on its way to node m1, a manager"):
        await update_as_deployer(world)

    assert not (await world.ended()).error
    await world.assert_runs_with_every_write(MANAGER)


@pytest.mark.parametrize(("old", "new"), [(MANAGER, "w1"), ("w1", MANAGER)])
@scenario
async def test_a_deployer_is_judged_by_the_newest_copy_after_a_forgotten_move(world: World, old: str, new: str) -> None:
    await world.update(placement=Placement(volume_affinity=Affinity.REQUIRE))
    await place_data(world, old)
    snapshot = world.cluster.store.snapshot()
    await place_data(world, new)
    await world.cluster.restore_state(snapshot)
    await world.cluster.wait(3)

    if new == MANAGER:
        with pytest.raises(SwarmError, match="volume shop_data on node m1, a manager"):
            await update_as_deployer(world)
    else:
        await update_as_deployer(world)
