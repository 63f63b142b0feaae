"""Whose a target and a repository are, and which backups are trusted, on the simulated cluster of `production/`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.backups.coverage import coverage
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.backup import BackupPoint, BackupState
from swarmpy.model.storage.backup_history import current_owner, next_record
from swarmpy.model.storage.backup_target import Ownership
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, DATABASE, image
from tests.sim.test_backups import ACCESS, BY_HAND, scenario
from tests.sim.test_transfers import DATA

CONTESTED = "app_us_data"


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def target(world):
    (row,) = world.cluster.store.view().all(BACKUP_TARGETS)
    return row


def owner(world) -> str:
    return current_owner(world.target.records[ACCESS.url, ""])


def identity(world) -> str:
    return get_cluster(world.cluster.store.view()).identity


def give_target_to(world, other: str) -> None:
    records = world.target.records[ACCESS.url, ""]
    records.append(replace(next_record(records, other), created_at=world.cluster.clock.now()))


async def update_target(world, **fields) -> None:
    await world.cluster.call_backups(ADMIN, "UpdateTarget", ref="main", **fields)


async def change_row(world, **fields) -> None:
    await world.cluster.store.update(lambda tx: tx.update(BACKUP_TARGETS, replace(target(world), **fields)))


async def advice(world) -> str:
    await world.cluster.wait(11)
    return " ".join(f"{one.cause} {one.fix} {one.remedies}" for one in await world.cluster.issues())


@pytest.mark.parametrize("has_record", [True, False], ids=["recorded", "from 0.4.0"])
@scenario
async def test_another_swarms_target_is_only_read_until_it_is_taken_over(world, has_record):
    world.target.points[""].append(BackupPoint(id="production"))
    if has_record:
        give_target_to(world, "production")
    await world.add_target()
    await world.change(backup=BY_HAND)
    text = await advice(world)
    assert "belongs to another swarm" in text and "--writable" not in text and "--take-over" not in text
    with pytest.raises(SwarmError, match=r"belongs to another swarm.*--take-over"):
        await update_target(world, is_read_only=False)
    with pytest.raises(SwarmError, match="belongs to another swarm"):
        await world.cluster.call_backups(ADMIN, "DeleteBackups", volume="old")
    assert len(world.target.points[""]) == 1
    await update_target(world, is_read_only=False, take_over=True)
    await world.run()
    assert owner(world) == identity(world) and world.target.points[DATA]


@scenario
async def test_a_target_of_the_last_release_is_adopted_and_can_be_added_again(world):
    await world.back_up()
    world.target.records.clear()
    await world.run()
    assert owner(world) == identity(world) and len(world.target.points[DATA]) == 2
    await world.cluster.call_backups(ADMIN, "RemoveTarget", ref="main", force=True)
    await world.add_target()
    assert not target(world).is_read_only


@pytest.mark.parametrize("work", ["backup", "trial"])
@scenario
async def test_a_swarm_that_was_replaced_stops_writing_and_says_so(world, work):
    await world.back_up()
    await world.cluster.wait(10)
    give_target_to(world, f"{identity(world)}.1")
    world.target.calls.clear()
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work=work)
    assert "was taken over by another swarm" in await advice(world)
    assert not world.target.calls and target(world).ownership is Ownership.LOST
    assert {one.kind for one in await world.cluster.issues()} == {"service", "target"}
    await update_target(world, is_read_only=True)
    assert "--take-over" not in await advice(world)


@pytest.mark.parametrize("recorded", ["original", "an earlier recovery"])
@scenario
async def test_a_recovered_swarm_replaces_only_the_one_it_came_from(world, recorded):
    await world.back_up()
    await world.cluster.wait(10)
    give_target_to(world, recorded)
    await change_row(world, ownership=Ownership.INHERITED, other_owner="original")
    await world.run()
    assert owner(world) == (identity(world) if recorded == "original" else recorded)
    assert target(world).is_read_only is (recorded != "original")


@scenario
async def test_a_drill_is_not_advised_to_take_the_target(world):
    await world.back_up()
    give_target_to(world, "original")
    await change_row(world, ownership=Ownership.INHERITED, other_owner="original", is_read_only=True)
    assert "if the original is gone" in await advice(world)
    await update_target(world, is_read_only=True)
    text = await advice(world)
    assert "--writable" not in text and "--take-over" not in text
    with pytest.raises(SwarmError, match="belongs to another swarm"):
        await update_target(world, is_read_only=False)


@scenario
async def test_the_backups_of_a_swarm_that_took_the_target_are_not_restored_by_default(world):
    await world.back_up()
    await world.cluster.wait(10)
    give_target_to(world, "staging")
    world.target.points[DATA].append(BackupPoint(id="staging", created_at=world.cluster.clock.now() + 1))
    await world.cluster.wait(5)
    await world.restore()
    await world.assert_runs_on_the_backup(world.home, index=0)


@scenario
async def test_the_state_can_be_kept_forever_in_a_target_without_volumes(world):
    await world.add_target()
    await update_target(world, state_keep_s=0.0)
    await update_target(world, is_read_only=False)
    assert coverage(world.cluster.store.view())["swarm/main"].policy.keep_s == 0


@pytest.mark.parametrize("is_accepted", [False, True])
@scenario
async def test_a_backup_that_has_shrunk_is_an_issue_and_is_restored_only_once_accepted(world, is_accepted):
    world.target.sizes[DATA] = 26 << 20
    await world.back_up()
    world.target.sizes[DATA] = 1024
    await world.cluster.wait(5)
    await world.run()
    (issue,) = await world.cluster.issues()
    assert issue.condition == Condition.BACKUP_SHRUNK and "from 26MiB to 1KiB" in issue.cause
    assert (await world.listing())[DATA] is BackupState.SHRUNK
    if is_accepted:
        await world.cluster.call_backups(ADMIN, "AcceptVolume", volume=DATA)
        await world.cluster.wait(10)
        assert not await world.conditions()
    good, shrunk = world.target.points[DATA][:2]
    if not is_accepted:
        with pytest.raises(SwarmError, match=f"backup {shrunk.short_id} .* has shrunk.*--backup"):
            await world.restore()
    await world.restore(at=0 if is_accepted else good.created_at)
    assert world.transfer.backups[0].point.size_bytes == (1024 if is_accepted else 26 << 20)


@scenario
async def test_a_restore_ends_the_issue_of_a_backup_that_has_shrunk(world):
    world.target.sizes[DATA] = 26 << 20
    await world.back_up()
    world.target.sizes[DATA] = 1024
    await world.cluster.wait(5)
    await world.run()
    world.target.sizes[DATA] = 26 << 20
    await world.restore(backup=world.target.points[DATA][0].id)
    await world.cluster.wait(120)
    assert not await world.conditions() and len(world.target.points[DATA]) == 3


async def deploy(world, stack: str) -> None:
    """Give a stack a service with backups of the contested volume, as a deployer of only that stack."""
    container = ContainerSpec(image=image(1), mounts=(Mount(type=MountType.VOLUME, source=CONTESTED, target="/d"),))
    spec = ServiceSpec(
        name=f"{stack}_x", labels={STACK_LABEL: stack}, task=TaskSpec(container=container), backup=BY_HAND
    )
    world.model.excused.add(CONTESTED)
    await world.cluster.call(Principal(stack, (Grant(Role.DEPLOYER, (stack,)),)), "CreateService", spec=to_proto(spec))
    await world.cluster.wait(15)


async def back_up_and_remove_a_stack(world) -> None:
    await world.add_target()
    await deploy(world, "app_us")
    await world.run("app_us_x")
    with pytest.raises(SwarmError, match="app_us_x still has volume app_us_data backed up"):
        await world.cluster.call_backups(ADMIN, "DeleteBackups", volume=CONTESTED)
    await world.cluster.call(ADMIN, "RemoveService", ref="app_us_x")
    assert (await world.listing())[CONTESTED] is BackupState.NOT_SCHEDULED
    await world.cluster.wait(15)


@pytest.mark.parametrize("remedy", ["AcceptVolume", "DeleteBackups"])
@pytest.mark.parametrize("forgotten", ["", "status", "status and record"])
@scenario
async def test_a_stack_cannot_use_the_repository_of_a_removed_one(world, forgotten, remedy):
    await back_up_and_remove_a_stack(world)
    if "status" in forgotten:
        await world.cluster.store.update(lambda tx: tx.delete(BACKUPS, CONTESTED))
    if "record" in forgotten:
        world.target.records[ACCESS.url, CONTESTED].clear()
    await deploy(world, "app")
    if "record" not in forgotten:
        with pytest.raises(SwarmError, match="belong to stack app_us"):
            await world.restore(CONTESTED)
    if forgotten:
        await world.run("app_x")
    assert "swarmpy backup accept app_us_data" in await advice(world)
    assert len(world.target.points[CONTESTED]) == 1
    if "record" not in forgotten:
        with pytest.raises(SwarmError, match="belong to stack app_us"):
            await world.run("app_x")
        with pytest.raises(SwarmError, match="belong to stack app_us"):
            await world.restore(CONTESTED)
    elif remedy == "DeleteBackups":
        await world.change("app_x", backup=None)
    await world.cluster.call_backups(ADMIN, remedy, volume=CONTESTED)
    await world.change("app_x", backup=BY_HAND)
    await world.run("app_x")
    assert not world.status(CONTESTED).error and current_owner(world.target.records[ACCESS.url, CONTESTED]) == "app"


@scenario
async def test_a_stack_that_is_deployed_again_continues_its_backups(world):
    await back_up_and_remove_a_stack(world)
    await world.cluster.store.update(lambda tx: tx.delete(BACKUPS, CONTESTED))
    await deploy(world, "app_us")
    await world.run("app_us_x")
    assert len(world.target.points[CONTESTED]) == 2
    assert [one.owner for one in world.target.records[ACCESS.url, CONTESTED]] == ["app_us"]
