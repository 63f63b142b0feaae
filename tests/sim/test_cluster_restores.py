"""The dumps of a service with a primary and their restore, on the simulated cluster of `production/`."""

from __future__ import annotations

import random
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.backups.lost_data import find_lost_data
from swarmpy.manager.store.tables import VOLUME_TRANSFERS
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import STACK_LABEL, Healthcheck, NetworkAttachment, ServiceMode
from swarmpy.model.states import TaskState
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.update_defaults import safe_update_policy
from tests.sim.production.model import ADMIN, DATABASE, QUORUM, WEB, image
from tests.sim.production.stack_copies import run_hooks
from tests.sim.production.stack_releases import service
from tests.sim.production.terminal import run_command
from tests.sim.test_backups import BY_HAND, DUMP, BackupWorld
from tests.sim.test_leader_deploys import store_secret, with_secret
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario
from tests.sim.test_updates import SUCCEEDED, deployed, planned_dump, ready_made, wiki, with_container

PRIMARY_CHECK = Healthcheck(test=("CMD", "primary"))


class ClusterWorld(BackupWorld):
    """`leader` is the slot whose primary check says yes."""

    leader = 2

    async def make_cluster(self, max_replicas=1) -> None:
        self.cluster.start_client(self.check_primaries())
        task = self.cluster.service(QUORUM).spec.task
        container = replace(task.container, primary=PRIMARY_CHECK)
        placement = replace(task.placement, max_replicas=max_replicas)
        await self.change(QUORUM, task=replace(task, container=container, placement=placement))
        await self.cluster.wait(60)
        await self.back_up(DUMP, QUORUM)

    async def check_primaries(self) -> None:
        while True:
            for worker in self.cluster.workers.values():
                for process in worker.processes.values():
                    says_yes, claim = process.slot == self.leader, process.status.primary_claim
                    is_checked = process.is_running and process.version.task.container.has_primary_check
                    if is_checked and (claim is None or says_yes != bool(claim)):
                        worker.claim_primary(process, self.cluster.store.view().revision if says_yes else 0)
            await self.cluster.clock.sleep(0.5)

    def restores(self) -> list[VolumeTransfer]:
        """Return the transfers of the latest restore."""
        transfers = [one for one in self.cluster.store.view().all(VOLUME_TRANSFERS) if one.lead_id]
        latest = max(transfers, key=lambda transfer: transfer.created_at)
        return [one for one in transfers if one.lead_id == latest.lead_id]

    def allow_stopping_all_members(self) -> None:
        """The model's rule 3, that members stop one at a time, does not apply to what has just happened."""
        self.model.violations[:] = [text for text in self.model.violations if not text.startswith("rule 3:")]

    def members(self, name=QUORUM):
        workers = (worker for worker in self.cluster.workers.values() if worker.is_reachable)
        processes = (process for worker in workers for process in worker.processes.values())
        running = (one for one in processes if one.version.name == name and one.status.state is TaskState.RUNNING)
        return sorted(running, key=lambda process: process.slot)

    def first_writes(self, name=QUORUM) -> list[int]:
        """Return the first write in each running member's volume, which identifies its data."""
        contents = (self.disks.contents[one.node, one.volumes[0]] for one in self.members(name))
        return [data[0] for data in contents if data]

    async def restored(self, name=QUORUM, backups=QUORUM) -> None:
        """Wait for a restore. One member gets the dump, the others start empty, and no old one runs with them."""
        old, newest = {one.id for one in self.members(name)}, max(max(w, default=0) for w in self.disks.writes.values())

        def is_unmixed() -> bool:
            return len({one.id in old for one in self.members(name)}) <= 1

        await self.until(lambda: not self.cluster.transfers(), always=is_unmixed)
        self.allow_stopping_all_members()
        assert not [transfer.error for transfer in self.restores() if transfer.error]
        first, *others = sorted(self.first_writes(name))
        assert first == self.saved(backups)[0] and min(others, default=newest + 1) > newest
        assert len(others) + 1 == self.cluster.service(name).desired_replicas

    async def unchanged(self, first_writes: list[int]) -> None:
        await self.until(lambda: not self.cluster.transfers())
        await self.cluster.wait(20)
        assert all(one.error and not one.is_committed for one in self.restores())
        assert self.first_writes() == first_writes

    async def reshape(self, name: str, source: str, replicas: int) -> None:
        """Turn a service into a cluster, or into a single server."""
        task = self.cluster.service(name).spec.task
        mounts = (replace(task.container.mounts[0], source=source, labels={STACK_LABEL: "shop"}),)
        container = replace(task.container, mounts=mounts, primary=PRIMARY_CHECK if replicas > 1 else None)
        await self.change(name, task=replace(task, container=container), mode=ServiceMode(replicas=replicas))
        await self.cluster.wait(60)


scenario = partial(transfer_scenario, world_type=ClusterWorld, new_random_bytes=lambda: random.Random(0).randbytes)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_only_the_primary_is_dumped_under_one_name(world):
    await world.make_cluster()
    assert world.target.sources[QUORUM].path == "shop_member2"
    world.leader = 3
    await world.cluster.wait(3)
    await world.run(QUORUM)
    assert world.target.sources[QUORUM].path == "shop_member3" and len(world.target.points[QUORUM]) == 2
    assert (await world.listing()).keys() == {"(swarm)", DATA, QUORUM}
    world.leader = 0
    await world.cluster.wait(3)
    await world.run(QUORUM)
    assert "has no primary" in world.status(QUORUM).backup.error


@pytest.mark.parametrize("step", [None, TransferStep.STOPPING, TransferStep.SWAPPING])
@scenario
async def test_a_restore_fills_one_member_and_empties_the_others_even_if_the_leader_changes(world, step):
    await world.make_cluster()
    await world.restore(QUORUM)
    if step is not None:
        world.cluster.start_client(change_leader(world, step))
    await world.restored()
    assert [len(transfer.kept) for transfer in world.restores()] == [1, 1, 1]


async def change_leader(world, step: TransferStep) -> None:
    while not any(transfer.step is step for transfer in world.cluster.transfers()):
        await world.cluster.clock.sleep(0.05)
    await world.cluster.elect_leader()


@scenario
async def test_the_command_follows_the_whole_restore_and_names_what_is_kept(world):
    await world.make_cluster()
    result = await run_command(world.cluster, "volume", "restore", QUORUM, answer="y")
    assert not result.has_failed and "other members start empty" in result.output, result.output
    await world.until(lambda: not world.cluster.transfers())
    (lead,) = (transfer for transfer in world.restores() if not transfer.is_follower)
    assert not lead.error and lead.message.count("keeps the earlier data") == 2
    world.allow_stopping_all_members()


@scenario
async def test_a_failed_load_changes_no_member(world):
    await world.make_cluster()
    before, tasks = world.first_writes(), world.members()
    world.target.refusals["load"] = precondition("the dump is damaged")
    await world.restore(QUORUM)
    await world.unchanged(before)
    assert world.members() == tasks
    assert all("the dump is damaged" in transfer.error for transfer in world.restores())


@scenario
async def test_canceling_one_members_restore_cancels_all_until_the_swap(world):
    await world.make_cluster()
    before, cancel = world.first_writes(), partial(world.cluster.call_transfers, ADMIN, "CancelTransfer")
    await world.restore(QUORUM)
    await cancel(name="shop_member3")
    await world.unchanged(before)

    world.disks.refusals["swap"] = precondition("the disk is read-only")
    await world.restore(QUORUM)
    await world.until(lambda: any(one.step is TransferStep.SWAPPING for one in world.cluster.transfers()))
    with pytest.raises(SwarmError, match="cannot be canceled"):
        await cancel(name="shop_member3")
    world.allow_stopping_all_members()


@scenario
async def test_a_lost_member_gets_another_node_if_there_is_one(world):
    await world.make_cluster()
    nodes = [member.node for member in world.members()]
    (spare,) = set(world.cluster.workers).difference(nodes)
    await world.lose(nodes[0])
    lost = find_lost_data(world.cluster.store.view(), {})
    assert not any(loss.has_backups for loss in lost), "the other members have later writes than the dump"
    await world.restore(QUORUM)
    await world.restored()
    assert [member.node for member in world.members()] == [spare, *nodes[1:]]

    await world.lose(spare)
    with pytest.raises(SwarmError, match=r"no node can take|too few nodes"):
        await world.restore(QUORUM)


@pytest.mark.parametrize("policy", [DUMP, BY_HAND], ids=["dump", "files"])
@scenario
async def test_the_alert_of_a_lost_standby_offers_only_to_let_it_copy_the_primary(world, policy):
    await world.make_cluster()
    await world.change(QUORUM, backup=policy)
    await world.run(QUORUM)
    await world.lose(world.members()[0].node)
    await world.cluster.wait(120)
    (issue,) = (one for one in await world.cluster.issues() if one.name == QUORUM and "abandon-data" in one.fix)
    assert f"copy the data of the primary, {QUORUM}.2" in issue.fix and "volume" not in issue.fix.partition(";")[2]
    assert [remedy.command for remedy in issue.remedies] == [("service", "abandon-data", f"{QUORUM}.1")]


@scenario
async def test_the_alert_of_a_lost_member_has_no_button_for_a_restore_while_others_run(world):
    await world.back_up(BY_HAND, QUORUM)
    await world.lose(world.members()[0].node)
    await world.cluster.wait(120)
    (issue,) = (one for one in await world.cluster.issues() if one.name == QUORUM and "abandon-data" in one.fix)
    assert f"unless it gets its data from other replicas such as {QUORUM}.2" in issue.fix
    assert [remedy.command[1] for remedy in issue.remedies] == ["abandon-data"]


@scenario
async def test_a_cluster_that_has_lost_all_members_is_restored_once(world):
    await world.make_cluster(max_replicas=0)
    for member in world.members():
        await world.lose(member.node)
    result = await run_command(world.cluster, "volume", "restore", "--lost", "--yes")
    assert result.output.count("Restoring volume") == 1, result.output
    await world.until(lambda: not world.cluster.transfers())
    assert not any(transfer.error for transfer in world.restores())
    assert len(world.members()) == 3 and min(world.first_writes()) == world.saved(QUORUM)[0]


@scenario
async def test_a_rollback_with_data_restores_the_whole_cluster(world):
    world.cluster.start_client(world.check_primaries())
    members = ready_made("db", 1, volume="db-{{.Task.Slot}}", backup=DUMP, mode=ServiceMode(replicas=3))
    members = with_container(members, primary=PRIMARY_CHECK)
    app = await deployed(world, members, wiki(1))
    deploy = await app.deploy(members, wiki(2))
    assert deploy.result is SUCCEEDED and not deploy.run.restore_point.omitted
    before = world.first_writes("app_db")
    assert (await app.return_with_data()).result is SUCCEEDED
    assert [write for write in world.first_writes("app_db") if write in before] == world.saved("app_db")[:1]


@scenario
async def test_a_single_database_moves_into_a_cluster_and_out_again(world):
    await world.make_cluster()
    await world.change(backup=DUMP)
    single = world.cluster.service(DATABASE).spec
    with pytest.raises(SwarmError, match="back it up, stop its clients"):
        await world.reshape(DATABASE, "shop_db-{{.Task.Slot}}", 3)
    await world.change(WEB, mode=ServiceMode(replicas=0))
    await world.run()
    await world.reshape(DATABASE, "shop_db-{{.Task.Slot}}", 3)
    assert safe_update_policy(single, world.cluster.service(DATABASE).spec, has_clients=False).parallelism == 0
    await world.restore(DATA, backup=world.target.points[DATA][-1].id)  # no deploy has made this dump
    await world.restored(DATABASE, backups=DATA)

    await world.run()
    await world.reshape(DATABASE, "shop_single", 1)
    await world.restore(DATABASE, backup=world.target.points[DATABASE][-1].id)
    await world.restored(DATABASE, backups=DATABASE)


@pytest.mark.parametrize("skip_backup", [False, True])
@scenario
async def test_a_move_restores_only_the_dump_of_its_own_deploy(world, skip_backup):
    world.cluster.start_client(world.check_primaries())
    app = await deployed(world, service("db", 1, volume="data", backup=DUMP))
    await world.run("app_db")
    (old,) = world.target.points["app_data"]
    members = service("db", 2, volume="db-{{.Task.Slot}}", backup=DUMP, mode=ServiceMode(replicas=3))
    await app.start(with_container(members, primary=PRIMARY_CHECK), skip_backup=skip_backup)
    assert (await app.finish()).result is SUCCEEDED
    if skip_backup:
        with pytest.raises(SwarmError, match=f"may lack the last writes.*--backup {old.short_id}"):
            await planned_dump(world)
    else:
        assert await planned_dump(world) == world.target.points["app_data"][1]
    assert await planned_dump(world, backup=old.id) == old

    await world.cluster.wait(30)
    await world.run("app_db")
    assert (await app.deploy(service("db", 3, volume="db", backup=DUMP))).result is SUCCEEDED
    await world.restore("app_db")
    assert world.cluster.transfers()[0].backups[0].point == world.target.points["app_db"][1]


@scenario
async def test_a_dump_of_the_still_empty_database_is_not_restored_in_place_of_the_moved_data(world):
    world.cluster.start_client(world.check_primaries())
    app = await deployed(world, service("db", 1, volume="db", backup=DUMP))
    members = service("db", 2, volume="db-{{.Task.Slot}}", backup=DUMP, mode=ServiceMode(replicas=3))
    members = with_container(members, primary=PRIMARY_CHECK)
    await world.run("app_db")
    # The last move returns to the members' earlier volumes, which the first restore has filled.
    for moved in (members, service("db", 3, volume="db", backup=DUMP), members):
        assert (await app.deploy(moved)).result is SUCCEEDED
        await world.cluster.wait(30)
        await world.run("app_db")
        complete, empty = world.target.points["app_db"][-2:]
        with pytest.raises(SwarmError, match=f"restore --backup {complete.short_id} app_db.*--backup {empty.short_id}"):
            await world.restore("app_db")
        await world.restore("app_db", backup=complete.id)
        await world.until(lambda: not world.cluster.transfers())
    await world.run("app_db")
    await world.restore("app_db")
    world.allow_stopping_all_members()


@scenario
async def test_a_rotation_reaches_the_cluster_before_the_applications_migration_runs(world):
    await run_hooks(world.cluster)
    world.cluster.start_client(world.check_primaries())
    members = service("db", 1, volume="db-{{.Task.Slot}}", mode=ServiceMode(replicas=3))
    api = service("api", 1, healthy=["db"], release=RolloutPolicy(before_update=UpdateHook(command=("sleep", "1"))))
    await store_secret(world, b"1")
    await deployed(world, with_secret(with_container(members, primary=PRIMARY_CHECK)), with_secret(api))
    await store_secret(world, b"2")
    await world.until(lambda: world.cluster.service("app_api").update_status.completed_at)
    hook_run = world.cluster.service("app_api").hook_run
    assert 0 < world.cluster.service("app_db").update_status.completed_at <= hook_run.started_at
    assert (hook_run.spec_version, hook_run.state) == (2, HookState.SUCCEEDED)


@scenario
async def test_a_move_back_to_an_earlier_volume_needs_stopped_clients(world):
    await world.make_cluster()
    for name in (WEB, DATABASE):
        await world.change(
            name, task=replace(world.cluster.service(name).spec.task, networks=(NetworkAttachment(target="host"),))
        )
    await world.cluster.wait(60)
    await world.change(backup=DUMP)
    await world.change(WEB, mode=ServiceMode(replicas=0))
    await world.run()
    await world.cluster.wait(30)
    await world.reshape(DATABASE, "shop_db-{{.Task.Slot}}", 3)
    await world.change(WEB, mode=ServiceMode(replicas=1))
    await world.cluster.wait(30)
    with pytest.raises(SwarmError, match=r"would start with outdated data.*stop its clients"):
        await world.reshape(DATABASE, DATA, 1)
    await world.change(WEB, mode=ServiceMode(replicas=0))
    await world.cluster.wait(30)
    assert not world.target.points[DATABASE], "a cluster that has never worked has no dump"
    await world.reshape(DATABASE, DATA, 1)
    assert [member.volumes[0] for member in world.members(DATABASE)] == [DATA]
    world.allow_stopping_all_members()


@scenario
async def test_scaling_down_keeps_the_primary_or_is_refused(world):
    await world.make_cluster()
    with pytest.raises(SwarmError, match=f"would remove its primary, {QUORUM}.2.*hand the role to {QUORUM}.1"):
        await world.change(QUORUM, mode=ServiceMode(replicas=1))
    await world.change(QUORUM, mode=ServiceMode(replicas=2))

    world.leader = 3
    cache = with_container(service("cache", 1, mode=ServiceMode(replicas=3)), primary=PRIMARY_CHECK)
    await deployed(world, cache)
    await world.change("app_cache", mode=ServiceMode(replicas=1))
    await world.cluster.wait(10)
    assert [member.slot for member in world.members("app_cache")] == [3]


@scenario
async def test_all_members_must_have_the_image_that_loads_the_dump(world):
    await world.make_cluster()
    spec, backup = world.cluster.service(QUORUM).spec, world.target.points[QUORUM][-1].id
    task = replace(spec.task, container=replace(spec.task.container, image=image(2, crashes=True)))
    await world.change(QUORUM, task=task)
    await world.cluster.wait(120)
    with pytest.raises(SwarmError, match="--update-parallelism 0"):
        await world.restore(QUORUM, backup=backup)
    await world.change(QUORUM, update=replace(spec.update, parallelism=0))
    await world.cluster.wait(5)
    await world.restore(QUORUM, backup=backup)
    assert len(world.restores()) == 3
    world.allow_stopping_all_members()
