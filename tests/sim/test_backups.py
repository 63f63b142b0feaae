"""Backups and restores on the simulated cluster of `production/`: a real manager, simulated nodes and virtual time."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import backups_pb2
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.alerts.backups import backup_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.backups.loop import MAX_NODE_WAIT_S, BackupRunner
from swarmpy.manager.backups.plan import FIRST_RETRY_S, OVERDUE_AFTER_S, with_work
from swarmpy.manager.backups.restore_source import LATER_DELAYS_S
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS, SERVICES
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import Mount, Placement, ServiceMode
from swarmpy.model.states import MountType
from swarmpy.model.storage.backup import BackupState, BackupStatus, BackupWork, LostData
from swarmpy.model.storage.backup_target import TargetAccess, TargetCredentials
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import from_proto, pack, to_proto
from swarmpy.security.recovery_key import new_recovery_key
from tests.sim.production.model import ADMIN, DATABASE, OPERATOR, QUORUM
from tests.sim.test_transfers import DATA, World
from tests.sim.test_transfers import scenario as transfer_scenario
from tests.support.store import put

ACCESS = TargetAccess(
    url="s3://host/a",
    credentials=TargetCredentials(username="id", password="hunter2"),
    recovery_key=new_recovery_key(bytes),
)
BY_HAND = BackupPolicy(schedule="@yearly")
EVERY_MINUTE = BackupPolicy(schedule="* * * * *")
DUMP = replace(BY_HAND, mode=BackupMode.DUMP, dump_command=("save",), restore_command=("load",))
WAL = Mount(type=MountType.VOLUME, source="shop_wal", target="/wal")


class BackupWorld(World):
    def __init__(self, cluster, model) -> None:
        super().__init__(cluster, model)
        self.target = cluster.backup_store

    async def add_target(self, name="main", access=ACCESS) -> None:
        await self.cluster.call_backups(ADMIN, "AddTarget", name=name, access=to_proto(access))

    async def change(self, name=DATABASE, **fields) -> None:
        old = self.cluster.service(name)
        spec = to_proto(replace(old.spec, **fields))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)

    async def back_up(self, policy=BY_HAND, name=DATABASE) -> None:
        """Set up backups, and make one."""
        await self.add_target()
        await self.change(name, backup=policy)
        await self.run(name)

    async def run(self, name=DATABASE, work="backup", caller=ADMIN) -> None:
        await self.cluster.call_backups(caller, "RunBackups", ref=name, work=work)
        statuses = self.cluster.store.view
        await self.until(
            lambda: not any(one.backup.is_requested or one.trial.is_requested for one in statuses().all(BACKUPS))
        )

    async def restore(self, *volumes: str, **fields) -> None:
        await self.cluster.call_restores(ADMIN, "RestoreVolumes", volumes=volumes or [DATA], **fields)

    async def listing(self, caller=ADMIN) -> dict[str, BackupState]:
        response = await self.cluster.call_backups(caller, "ListBackups")
        statuses = (from_proto(one, BackupStatus) for one in response.backups)
        return {one.name: one.state(self.cluster.clock.now()) for one in statuses}

    def status(self, volume=DATA) -> BackupStatus:
        return self.cluster.store.view().get(BACKUPS, volume)

    def saved(self, volume=DATA, index=-1) -> list[int]:
        return self.target.contents[self.target.points[volume][index].id]

    async def assert_runs_on_the_backup(self, node: str, volume=DATA, index=-1) -> None:
        """The replica has continued from the backup, without any write in between."""
        assert not (await self.ended()).error
        assert self.nodes_of(DATABASE) == [node]
        saved, data = self.saved(volume, index), self.disks.contents[node, volume]
        assert saved and data[: len(saved)] == saved
        assert self.disks.writes[volume][len(saved)] not in data


scenario = partial(transfer_scenario, world_type=BackupWorld)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_a_scheduled_backup_is_followed_by_a_trial_and_by_the_swarms_state(world):
    await world.add_target()
    tasks = world.cluster.serving(DATABASE)
    await world.change(backup=EVERY_MINUTE)
    await world.until(lambda: len(world.target.points[DATA]) == 2)
    await world.cluster.wait(5)
    first, second = world.target.points[DATA]
    assert second.created_at - first.created_at == pytest.approx(60, abs=10)
    assert world.target.points[""][-1].created_at >= second.created_at
    assert world.target.calls.count(("verify", DATA)) == 1
    assert world.cluster.serving(DATABASE) == tasks
    assert await world.listing() == {"(swarm)": BackupState.OK, DATA: BackupState.OK} | dict.fromkeys(
        ("shop_member1", "shop_member2", "shop_member3"), BackupState.NONE
    )


@scenario
async def test_the_swarms_state_is_saved_after_a_move(world):
    await world.back_up()
    await world.move()
    moved = await world.ended()
    await world.cluster.wait(5)
    saves = len(world.target.points[""])
    await world.cluster.wait(60)
    assert world.target.points[""][-1].created_at >= moved.updated_at and len(world.target.points[""]) == saves


@scenario
async def test_every_member_is_backed_up_and_only_one_at_a_time(world):
    await world.back_up(name=QUORUM)
    assert [len(world.target.points[f"shop_member{slot}"]) for slot in (1, 2, 3)] == [1, 1, 1]
    assert world.target.max_running == 1


@scenario
async def test_a_failed_backup_is_an_issue_until_its_retry_succeeds(world):
    await world.back_up()
    good, world.target.refusals["save"] = world.status().latest, precondition("the target is full")
    await world.run()
    (issue,) = await world.cluster.issues()
    assert (issue.condition, issue.name, issue.cause) == (Condition.BACKUP_FAILED, DATABASE, "the target is full")
    assert world.status().latest == good
    world.target.refusals.clear()
    await world.cluster.wait(FIRST_RETRY_S[BackupWork.BACKUP] + 20)
    assert world.status().latest != good and not await world.conditions()


@scenario
async def test_a_repository_that_was_deleted_is_read_back_after_its_first_new_backup(world):
    await world.back_up()
    await world.cluster.wait(5)
    world.target.points[DATA].clear()
    await world.run()
    await world.cluster.wait(5)
    assert world.target.calls.count(("verify", DATA)) == 2 and not world.status().trial_part


@scenario
async def test_a_failed_trial_is_an_issue(world):
    await world.back_up()
    world.target.refusals["verify"] = precondition("the repository is damaged")
    await world.run(work="trial")
    assert Condition.BACKUP_UNVERIFIED in await world.conditions()


@scenario
async def test_a_backup_that_cannot_start_becomes_overdue(world):
    await world.back_up(replace(DUMP, schedule="* * * * *"))
    await world.change(mode=ServiceMode(replicas=0))
    await world.cluster.wait(130)
    assert not await world.conditions()
    later = world.cluster.clock.now() + OVERDUE_AFTER_S
    assert [one.condition for one in backup_issues(Observations(world.cluster.store.view(), later))] == [
        Condition.BACKUP_OVERDUE
    ]
    await world.run()
    assert "no running task" in world.status().backup.error


@scenario
async def test_a_failed_dump_does_not_quote_the_services_password(world):
    task = world.cluster.service(DATABASE).spec.task
    await world.change(task=replace(task, container=replace(task.container, env=("PW=topsecret",))))
    await world.cluster.wait(60)
    world.target.refusals["save"] = precondition("exited with code 1: wrong password topsecret", Reason.COMMAND_FAILED)
    await world.back_up(DUMP)
    assert world.status().backup.error == "exited with code 1: wrong password <hidden>"


@scenario
async def test_a_policy_without_a_target_is_an_issue_until_there_is_one(world):
    await world.change(backup=BY_HAND)
    await world.cluster.wait(11)
    assert "there is no backup target" in (await world.cluster.issues())[0].cause
    await world.add_target()
    await world.cluster.wait(1)
    assert not await world.conditions()
    with pytest.raises(SwarmError, match="service shop_db uses main"):
        await world.cluster.call_backups(ADMIN, "RemoveTarget", ref="main")


@scenario
async def test_the_next_leader_repeats_an_interrupted_backup(world):
    await world.back_up()
    world.target.duration_s = 20
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="backup")
    await world.until(lambda: world.target.running)
    await world.cluster.elect_leader()
    await world.until(lambda: not world.status().backup.is_requested)
    assert len(world.target.points[DATA]) == 2 and not world.status().backup.running_since


@scenario
async def test_turning_backups_off_cancels_the_running_one_and_keeps_the_last(world):
    await world.back_up()
    world.target.duration_s = 100
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="backup")
    await world.until(lambda: world.target.running)
    await world.change(backup=None)
    await world.cluster.wait(11)
    assert not world.target.running and (await world.listing())[DATA] is BackupState.NOT_SCHEDULED


@scenario
async def test_credentials_and_keys_are_sealed_and_a_target_that_fails_is_not_stored(world):
    await world.add_target()
    (row,) = world.cluster.store.view().all(BACKUP_TARGETS)
    listed = await world.cluster.call_backups(ADMIN, "ListTargets")
    assert not listed.targets[0].sealed_access
    assert b"hunter2" not in pack(row) and ACCESS.recovery_key.encode() not in pack(row)
    world.target.refusals["open"] = precondition("access denied")
    with pytest.raises(SwarmError, match="access denied"):
        await world.add_target("other", replace(ACCESS, url="s3://host/b"))
    with pytest.raises(SwarmError, match="access denied"):
        credentials = backups_pb2.TargetCredentials(password="wrong")
        await world.cluster.call_backups(ADMIN, "UpdateTarget", ref="main", credentials=credentials)
    assert list(world.cluster.store.view().all(BACKUP_TARGETS)) == [row]


@scenario
async def test_users_reach_only_the_backups_of_their_stacks(world):
    await world.back_up()
    await world.run(caller=OPERATOR)
    viewer, stranger = (
        Principal("v", (Grant(Role.VIEWER, ("shop",)),)),
        Principal("s", (Grant(Role.DEPLOYER, ("blog",)),)),
    )
    assert "(swarm)" not in await world.listing(viewer) and await world.listing(stranger) == {}
    assert len((await world.cluster.call_backups(viewer, "ListPoints", volume=DATA)).points) == 2
    for caller, method, fields, code in (
        (stranger, "ListPoints", {"volume": DATA}, Code.NOT_FOUND),
        (viewer, "ListPoints", {}, Code.NOT_FOUND),
        (viewer, "ListPoints", {"volume": DATA, "target": "other"}, Code.PERMISSION_DENIED),
        (stranger, "RunBackups", {"ref": DATABASE, "work": "backup"}, Code.NOT_FOUND),
        (viewer, "RunBackups", {"ref": DATABASE, "work": "backup"}, Code.PERMISSION_DENIED),
        (OPERATOR, "RunBackups", {"work": "backup"}, Code.PERMISSION_DENIED),
    ):
        with pytest.raises(SwarmError) as caught:
            await world.cluster.call_backups(caller, method, **fields)
        assert caught.value.code is code


@pytest.mark.parametrize("policy", [BY_HAND, DUMP], ids=["files", "dump"])
@pytest.mark.parametrize("is_interrupted", [False, True])
@scenario
async def test_restore_in_place_from_a_point_in_time(world, policy, is_interrupted):
    await world.back_up(policy)
    await world.cluster.wait(5)
    await world.run()
    await world.restore(at=world.target.points[DATA][0].created_at + 1)
    if is_interrupted:
        await world.until(lambda: world.target.calls[-1][0] in ("restore", "load"))
        await world.cluster.elect_leader()
    await world.assert_runs_on_the_backup(world.home, index=0)
    assert world.copies() == [(world.home, DATA), (world.home, f"{DATA}.replaced")]
    assert len(world.cluster.store.view().all(SERVICES)) == 3


@pytest.mark.parametrize(("policy", "call"), [(BY_HAND, "restore"), (DUMP, "load")])
@scenario
async def test_a_failed_restore_stops_nothing_and_leaves_nothing(world, policy, call):
    await world.back_up(policy)
    tasks, world.target.refusals[call] = world.cluster.serving(DATABASE), precondition("the backup is damaged")
    await world.restore()
    assert (await world.ended()).error == "the backup is damaged"
    assert world.cluster.serving(DATABASE) == tasks and world.copies() == [(world.home, DATA)]
    assert len(world.cluster.store.view().all(SERVICES)) == 3


@scenario
async def test_a_dump_that_does_not_reach_the_volume_replaces_nothing(world):
    await world.back_up(DUMP)
    tasks = world.cluster.serving(DATABASE)
    world.target.contents[world.target.points[DATA][-1].id] = []
    await world.restore()
    assert "nothing was written to volume" in (await world.ended()).error
    assert world.cluster.serving(DATABASE) == tasks and world.copies() == [(world.home, DATA)]


@pytest.mark.parametrize("is_noticed", [True, False])
@scenario
async def test_the_load_of_a_dump_waits_while_a_program_of_its_node_is_missing(world, is_noticed):
    await world.back_up(DUMP)
    worker = world.cluster.workers[world.other]
    await world.restore(node=world.other)
    worker.break_runtime(is_noticed=is_noticed)
    await world.cluster.wait(60)
    assert not world.transfer.error
    assert "runc needs a repair" in world.transfer.message
    worker.repair_runtime()
    await world.assert_runs_on_the_backup(world.other)


@scenario
async def test_a_restore_whose_node_is_lost_removes_its_loader(world):
    await world.back_up(DUMP)
    world.target.duration_s = 600
    await world.restore(node=world.other)
    await world.until(lambda: ("load", DATA) in world.target.calls)
    await world.lose(world.other)
    await world.until(lambda: world.transfer.has_ended)
    assert world.transfer.error == f"node {world.other} is down"
    assert len(world.cluster.store.view().all(SERVICES)) == 3


@pytest.mark.parametrize("recovers", [True, False])
@scenario
async def test_a_restore_command_that_fails_early_is_repeated_after_a_delay(world, recovers):
    await world.back_up(DUMP)
    world.target.refusals["load"] = precondition("the database is shutting down", Reason.COMMAND_FAILED)
    await world.restore()
    await world.until(lambda: ("load", DATA) in world.target.calls)
    await world.cluster.wait(5)
    if recovers:
        world.target.refusals.clear()
        await world.assert_runs_on_the_backup(world.home)
    else:
        await world.cluster.wait(sum(LATER_DELAYS_S))
        assert (await world.ended()).error == "the database is shutting down"
    assert world.target.calls.count(("load", DATA)) == (2 if recovers else 3)
    assert len(world.cluster.store.view().all(SERVICES)) == 3


@scenario
async def test_a_repository_is_not_pruned_while_it_is_restored_under_a_new_name(world):
    await world.back_up()
    await world.cluster.wait(5)
    world.target.calls.clear()
    world.target.duration_s = 10
    await world.restore(new_name="copy")
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="trial")
    await world.until(lambda: ("verify", DATA) in world.target.calls)
    assert world.transfer.has_ended


@pytest.mark.parametrize("policy", [BY_HAND, DUMP], ids=["files", "dump"])
@scenario
async def test_a_replica_waits_for_its_lost_node_until_it_is_restored(world, policy):
    await world.back_up(policy)
    await world.cluster.wait(5)
    await world.lose(world.home)
    await world.cluster.wait(60)
    assert not world.nodes_of(DATABASE)
    (issue,) = (one for one in await world.cluster.issues() if one.name == DATABASE)
    assert "`swarmpy volume restore shop_data`, which loses the writes since its backup about a minute ago" in issue.fix
    await world.restore()
    await world.assert_runs_on_the_backup(world.transfer.node_id)


@scenario
async def test_the_volumes_of_a_replica_are_restored_together_from_one_run(world):
    await world.mount(WAL)
    await world.back_up()
    await world.cluster.wait(5)
    await world.run()
    with pytest.raises(SwarmError, match=r"volume shop_wal would have to go to node .* as well: name it too"):
        await world.restore(node=world.other)
    await world.cluster.wait(5)
    await world.restore(DATA, WAL.source, node=world.other, at=world.target.points[DATA][-1].created_at)
    await world.assert_runs_on_the_backup(world.other)
    await world.assert_runs_on_the_backup(world.other, WAL.source)


@scenario
async def test_a_restore_can_use_a_node_once_the_constraint_against_it_is_removed(world):
    await world.back_up()
    await world.update(placement=Placement(constraints=(f"node.id=={world.home}",)))
    await world.cluster.call(ADMIN, "RestartService", ref=DATABASE)
    await world.cluster.wait(15)
    with pytest.raises(SwarmError, match="cannot run there"):
        await world.restore(node=world.other)
    await world.update(placement=Placement())
    await world.restore(node=world.other)
    await world.assert_runs_on_the_backup(world.other)


@scenario
async def test_restore_under_a_new_name_leaves_the_service_alone(world):
    await world.back_up()
    tasks = world.cluster.serving(DATABASE)
    with pytest.raises(SwarmError, match="shop_member1 already has data"):
        await world.restore(new_name="shop_member1")
    world.disks.put(world.home, "made_by_hand", [-1])
    await world.restore(new_name="made_by_hand")
    assert "already has a volume made_by_hand" in (await world.ended()).error
    await world.restore(new_name="copy")
    assert not (await world.ended()).error
    assert world.disks.contents[world.home, "copy"] == world.saved() and world.cluster.serving(DATABASE) == tasks


@pytest.mark.parametrize("had_another_copy", [False, True])
@scenario
async def test_a_host_is_recognized_by_a_volume_that_no_other_node_has_had(world, had_another_copy):
    if had_another_copy:
        await world.import_(world.third)
        await world.ended()
    await world.back_up()
    (home,) = world.nodes_of(DATABASE)
    await world.lose(home)
    world.disks.put(world.other, DATA, [-7])
    response = await world.cluster.call_restores(ADMIN, "FindLostData")
    (lost,) = (from_proto(one, LostData) for one in response.lost if one.source == DATA)
    assert (lost.node_id, lost.has_backups) == ("" if had_another_copy else world.other, True)
    if not had_another_copy:
        world.model.excused.add(DATA)
        await world.cluster.call_restores(ADMIN, "AdoptData", node_id=world.other)
        await world.until(lambda: world.nodes_of(DATABASE) == [world.other])
        assert world.disks.contents[world.other, DATA][0] == -7


@pytest.mark.parametrize("ending", ["the node connects", "the wait ends", "a user asks"])
@scenario
async def test_a_new_leader_starts_no_scheduled_backup_before_the_nodes_could_report_newer_state(world, ending):
    cluster, silent = world.cluster, {"w1"}
    await world.add_target()
    await world.until(lambda: world.target.points[""])
    await cluster.wait(10)
    await cluster.stop_leader()
    (status,) = cluster.store.view().all(BACKUPS)
    await put(cluster.store, BACKUPS, with_work(status, BackupWork.BACKUP, next_at=cluster.clock.now()))
    cluster.start_client(
        BackupRunner(cluster.store, cluster.clock, world.target, cluster.restore_tests, silent.__contains__).run()
    )
    await cluster.wait(MAX_NODE_WAIT_S / 4)
    assert len(world.target.points[""]) == 1

    if ending == "the node connects":
        silent.clear()
    elif ending == "a user asks":
        await put(cluster.store, BACKUPS, with_work(world.status(status.id), BackupWork.BACKUP, requested=1))
    await cluster.wait(MAX_NODE_WAIT_S if ending == "the wait ends" else MAX_NODE_WAIT_S / 4)
    assert len(world.target.points[""]) == 2
