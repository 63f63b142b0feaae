"""Listing and canceling operations, and the issues of their long waits, on the simulated cluster of `production/`."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import operations_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.operations import LONG_WAIT_S, UNFINALIZED_UPGRADE_S
from swarmpy.manager.api.operations import OperationsServicer
from swarmpy.manager.backups import plan
from swarmpy.manager.store.tables import UPGRADES
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.upgrade import UPGRADE_ID, UpgradeState
from swarmpy.model.states import Availability
from swarmpy.model.storage.backup import BackupWork
from swarmpy.model.storage.volume_transfer import TransferStep
from tests.sim.production.model import ADMIN, DATABASE, OPERATOR, QUORUM
from tests.sim.test_backups import DUMP, WAL
from tests.sim.test_collisions import CollisionWorld
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario

FOREVER_S = 1e6
BACKUP = f"backup/{DATA}"


class OperationWorld(CollisionWorld):
    async def listed(self, caller=ADMIN) -> list[str]:
        return sorted(one.id for one in (await self.cluster.call(caller, "Operations/ListOperations")).operations)

    async def cancel_operation(self, ref: str, caller=ADMIN) -> None:
        await self.cluster.call(caller, "Operations/CancelOperation", ref=ref)

    async def refusal(self, ref: str, caller=ADMIN) -> SwarmError:
        with pytest.raises(SwarmError) as raised:
            await self.cancel_operation(ref, caller)
        return raised.value

    async def start_endless_backup(self, name=DATABASE, work="backup") -> None:
        await self.until(lambda: not self.operations())
        self.target.duration_s, calls = FOREVER_S, len(self.target.calls)
        await self.cluster.call_backups(ADMIN, "RunBackups", ref=name, work=work)
        await self.until(lambda: len(self.target.calls) > calls)

    def issues_after(self, delay_s: float, *conditions: Condition) -> list[ClusterIssue]:
        issues = find_issues(Observations(self.cluster.store.view(), self.cluster.clock.now() + delay_s)).issues
        return [issue for issue in issues if issue.condition in conditions]


scenario = partial(transfer_scenario, world_type=OperationWorld)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@pytest.mark.parametrize("work", ["backup", "trial"])
@scenario
async def test_a_canceled_run_ends_for_all_volumes_and_is_not_retried_early(world, work):
    await world.mount(WAL)
    await world.back_up()
    await world.start_endless_backup(work=work)
    await world.cancel_operation(f"{work}/{DATA}", OPERATOR)
    await world.cluster.wait(1)
    run = getattr(world.status(), work)
    assert (run.error, run.is_requested) == ("it was canceled", False)
    assert run.next_at > world.cluster.clock.now() + 86400
    assert await world.listed() == ([] if work == "backup" else [f"trial/{WAL.source}"])
    assert world.target.running == 0


@scenario
async def test_a_backup_runs_again_right_after_a_cancel(world):
    await world.back_up()
    await world.start_endless_backup()
    await world.cancel_operation(BACKUP)
    world.target.duration_s = 1.0
    await world.run()
    assert not world.status().backup.error and len(world.target.points[DATA]) == 2


@scenario
async def test_a_job_is_canceled_although_its_task_counts_an_earlier_cancellation(world):
    """Before Python 3.13, a TaskGroup whose child fails can leave that count behind."""
    await world.back_up()
    save = world.target.save_volumes

    async def save_after_a_handled_cancellation(*arguments):
        asyncio.current_task().cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        return await save(*arguments)

    world.target.save_volumes = save_after_a_handled_cancellation
    await world.start_endless_backup()
    await world.cancel_operation(BACKUP)
    await world.until(lambda: not world.operations())


@scenario
async def test_a_cancel_survives_a_change_of_leader_and_may_be_repeated_with_its_request_id(world):
    await world.back_up()
    await world.start_endless_backup()
    await world.cluster.stop_leader()
    servicer = OperationsServicer(world.cluster.store, world.cluster.clock)
    request = operations_pb2.CancelOperationRequest(request_id="again", ref=BACKUP)
    with acting_as(ADMIN):
        first = await servicer.CancelOperation(request, None)
        await world.cluster.elect_leader()
        await world.until(lambda: not world.operations())
        assert await servicer.CancelOperation(request, None) == first
    assert world.status().backup.error == "it was canceled"


@scenario
async def test_a_hung_dump_gives_up_its_slot_and_is_offered_for_cancellation(world, monkeypatch):
    monkeypatch.setitem(plan.MAX_JOBS, BackupWork.BACKUP, 1)
    monkeypatch.setattr(plan, "SLOW_DUMP_S", 30.0)
    await world.back_up(replace(DUMP, schedule="@hourly"))
    await world.change(QUORUM, backup=DUMP)
    await world.cluster.wait(15)
    await world.start_endless_backup()
    world.target.duration_s = 1.0
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=QUORUM, work="backup")
    await world.cluster.wait(10)
    assert not world.target.points["shop_member1"]
    await world.until(lambda: world.target.points["shop_member1"])
    assert world.operations()[BACKUP].step == "running"
    overdue = world.issues_after(3 * 3600, Condition.BACKUP_OVERDUE)
    assert [one.remedies[0].command for one in overdue if one.name == DATABASE] == [("operation", "cancel", BACKUP)]


@scenario
async def test_users_see_and_cancel_only_what_their_roles_cover(world):
    await world.back_up()
    await world.start_endless_backup()
    world.disks.durations_s["copy"] = FOREVER_S
    await world.move()
    await world.reboot(world.other)
    move, reboot = f"move/{DATA}", f"reboot/{world.other}"
    viewer = Principal("viewer", (Grant(Role.VIEWER, ("*",)),))
    outsider = Principal("outsider", (Grant(Role.DEPLOYER, ("blog",)),))
    everywhere = Principal("everywhere", (Grant(Role.DEPLOYER, ("*",)),))
    assert await world.listed() == await world.listed(viewer) == [BACKUP, move, reboot]
    assert await world.listed(OPERATOR) == [BACKUP, move]
    assert await world.listed(outsider) == []
    for ref, caller, code in (
        (BACKUP, viewer, Code.PERMISSION_DENIED),
        (BACKUP, outsider, Code.NOT_FOUND),
        (move, OPERATOR, Code.PERMISSION_DENIED),
        (reboot, OPERATOR, Code.NOT_FOUND),
        (reboot, everywhere, Code.PERMISSION_DENIED),
    ):
        assert (await world.refusal(ref, caller)).code is code


@scenario
async def test_canceling_one_reboot_leaves_the_others_queued(world):
    await world.reboot(world.other, world.third)
    await world.cancel_operation(f"reboot/{world.third}")
    await world.all_ended()
    assert world.rebooted() == {world.other: 1}


@scenario
async def test_canceling_an_upgrade_rolls_it_back(world):
    await world.start("upgrade")
    await world.until(lambda: world.operations()["upgrade"].step == UpgradeState.UPGRADED)
    assert not world.issues_after(LONG_WAIT_S, Condition.OPERATION_WAITING)
    (issue,) = world.issues_after(UNFINALIZED_UPGRADE_S, Condition.OPERATION_WAITING)
    assert [remedy.command[-1] for remedy in issue.remedies] == ["--finalize", "--rollback"]
    await world.cancel_operation("upgrade")
    assert "it is being rolled back already" in (await world.refusal("upgrade")).message
    await world.all_ended()
    assert world.cluster.store.view().get(UPGRADES, UPGRADE_ID).state is UpgradeState.ROLLED_BACK


@scenario
async def test_a_drain_that_waits_for_a_member_is_one_issue_and_can_be_canceled(world):
    lost, drained, _ = world.member_nodes()
    await world.lose(lost, loses_power=False)
    await world.set_availability(drained, Availability.DRAIN)
    await world.until(lambda: world.cluster.service(QUORUM).member_wait)
    issues = world.issues_after(LONG_WAIT_S, Condition.MEMBER_AWAITED, Condition.OPERATION_WAITING)
    assert [issue.condition for issue in issues] == [Condition.MEMBER_AWAITED]
    await world.cancel_operation(f"drain/{drained}")
    assert world.cluster.node(drained).spec.availability is Availability.ACTIVE and not await world.listed()


@scenario
async def test_a_slow_pull_is_shown_and_becomes_an_issue_whose_remedy_cancels_the_move(world):
    world.disks.durations_s["prepare"] = FOREVER_S
    await world.move()
    await world.reboot(world.other)
    await world.until(lambda: world.transfer.message)
    assert not world.issues_after(0, Condition.OPERATION_WAITING)
    (issue,) = world.issues_after(LONG_WAIT_S, Condition.OPERATION_WAITING)
    image = world.cluster.service(DATABASE).spec.task.container.image
    assert (issue.name, issue.cause) == (DATABASE, f"it waits for node {world.other} to pull {image}")
    assert [remedy.command for remedy in issue.remedies] == [("volume", "cancel", DATA)]
    await world.cancel_operation(f"move/{DATA}")
    assert (await world.ended()).status_text == "canceled"
    await world.assert_runs_with_every_write(world.home)


@scenario
async def test_a_swap_in_place_says_why_it_cannot_be_canceled(world):
    world.disks.durations_s["swap"] = FOREVER_S
    await world.import_(world.home)
    await world.until(lambda: world.transfer.step is TransferStep.SWAPPING)
    error = await world.refusal(f"import/{DATA}")
    assert error.code is Code.FAILED_PRECONDITION and "is being swapped" in error.message


@scenario
async def test_a_paused_upgrade_is_reported_once(world):
    world.cluster.installations.broken.add(world.other)
    await world.start("upgrade")
    await world.until(lambda: world.cluster.store.view().get(UPGRADES, UPGRADE_ID).is_paused)
    (issue,) = world.issues_after(FOREVER_S, Condition.UPGRADE_PAUSED, Condition.OPERATION_WAITING)
    assert [remedy.command[-1] for remedy in issue.remedies] == ["--resume", "--rollback"]


@scenario
async def test_a_failed_reboot_and_its_queue_are_reported_once(world):
    for name in (world.other, world.third):
        world.cluster.workers[name].reboot_refusal = "it may not reboot"
    await world.reboot(world.other, world.third)
    await world.until(lambda: any(one.resume for one in world.operations().values()))
    (issue,) = world.issues_after(LONG_WAIT_S, Condition.REBOOT_STUCK, Condition.OPERATION_WAITING)
    assert [remedy.command[2] for remedy in issue.remedies] == ["--yes", "--cancel"]
