"""Restore tests on the simulated cluster: when they run, what counts as a failure, and whom they give way to."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.backups import restore_tests
from swarmpy.manager.store.tables import SERVICES, VOLUME_TRANSFERS
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.reports.stats import Usage
from swarmpy.model.states import Availability
from swarmpy.model.storage.backup import BackupState
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.reasons import Reason
from tests.sim.production.backup_store import CAPACITY_BYTES
from tests.sim.production.model import ADMIN, DATABASE
from tests.sim.test_backups import BY_HAND, DUMP, BackupWorld
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario

POSTGRES, NEWER_POSTGRES = "postgres:15-8000", "postgres:15.1-8000"
DAMAGED = precondition("the check command exited with code 1: invalid page", Reason.COMMAND_FAILED)


class World(BackupWorld):
    @property
    def test(self):
        return self.status().test

    async def use_image(self, image: str) -> None:
        await self.update(container=replace(self.cluster.service(DATABASE).spec.task.container, image=image))

    async def prove(self, policy=BY_HAND) -> None:
        await self.use_image(POSTGRES)
        await self.back_up(policy)
        await self.until(lambda: self.test and self.test.passed_at)

    async def verify(self) -> None:
        await self.run(work="trial")
        await self.until(lambda: not self.status().is_test_requested)

    async def begin_slow_test(self) -> None:
        """Return while a test's server runs."""
        await self.prove()
        await self.run(work="trial")
        self.target.duration_s = 20.0
        await self.until(self.copy_of_the_server)

    def copy_of_the_server(self):
        processes = self.cluster.workers[self.home].processes.values()
        return next((one for one in processes if one.is_running and is_helper(one.version.name)), None)

    def leftovers(self) -> list[object]:
        view = self.cluster.store.view()
        helpers = [service.name for service in view.all(SERVICES) if is_helper(service.name)]
        tests = [transfer.id for transfer in view.all(VOLUME_TRANSFERS) if transfer.is_test]
        return [*helpers, *tests, *self.copies(f"{DATA}.test")]


def scenario(test):
    return transfer_scenario(test, world_type=World)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@pytest.mark.parametrize(("policy", "call"), [(BY_HAND, "test restore"), (DUMP, "test load")], ids=["files", "dump"])
@scenario
async def test_the_first_backup_is_tested_once_and_nothing_is_left(world, policy, call):
    await world.prove(policy)
    tasks = world.cluster.serving(DATABASE)
    await world.run()
    await world.cluster.wait(30)
    assert world.target.calls.count((call, DATA)) == 1
    assert not world.leftovers() and not await world.conditions()

    await world.verify()
    assert world.target.calls.count((call, DATA)) == 2
    assert world.cluster.serving(DATABASE) == tasks
    await world.assert_runs_with_every_write(world.home)


@scenario
async def test_a_new_image_is_tested_with_the_old_backup_and_then_with_its_own(world):
    await world.prove()
    for step in (lambda: world.use_image(NEWER_POSTGRES), world.run):
        before = world.test.passed_at
        await step()
        await world.until(lambda before=before: world.test.passed_at > before)
    assert world.test.backup_at == world.status().latest.created_at


@scenario
async def test_a_failure_is_an_issue_until_a_test_passes_or_tests_are_turned_off(world):
    await world.prove()
    passed_at = world.test.passed_at
    for mend in (world.verify, lambda: world.change(backup=replace(BY_HAND, is_tested=False))):
        world.target.refusals["check files"] = DAMAGED
        await world.verify()
        (issue,) = await world.cluster.issues()
        assert issue.condition == Condition.BACKUP_UNVERIFIED and "invalid page" in issue.cause
        assert (await world.listing())[DATA] is BackupState.TEST_FAILED and world.test.passed_at == passed_at
        world.target.refusals.clear()
        await mend()
        await world.cluster.wait(15)
        assert not await world.conditions() and not world.leftovers()
        passed_at = world.test and world.test.passed_at


@scenario
async def test_the_second_try_waits_until_the_first_ones_container_is_removed(world, monkeypatch):
    await world.prove()
    create_empty, clock, asked_at = world.target.create_empty, world.cluster.clock, []

    async def create_once_unused(node_id, volume, labels):
        asked_at.append(clock.now())
        if len(asked_at) > 1 and clock.now() < asked_at[1] + 3:
            raise precondition(f"volume {volume} is in use by a container")
        await create_empty(node_id, volume, labels)

    monkeypatch.setattr(world.target, "create_empty", create_once_unused)
    world.target.refusals["check files"] = DAMAGED
    await world.verify()
    assert "invalid page" in world.test.error and len(asked_at) > 2


@pytest.mark.parametrize("resource", ["memory_bytes", "disk_used_bytes"])
@scenario
async def test_a_node_without_capacity_gets_no_test_and_no_issue(world, resource):
    await world.use_image(POSTGRES)
    world.target.usage = replace(world.target.usage, **{resource: CAPACITY_BYTES - 1})
    await world.back_up()
    await world.verify()
    assert world.home in world.test.obstacle and not world.test.tested_at
    assert ("test restore", DATA) not in world.target.calls and not await world.conditions()

    world.target.usage = Usage(memory_bytes=1, disk_used_bytes=1)
    await world.until(lambda: world.test.passed_at)
    assert not world.test.obstacle


@scenario
async def test_a_full_disk_is_not_blamed_on_the_backup(world):
    await world.prove()
    world.target.refusals |= {"check files": DAMAGED, "check disk": precondition("the disk is full")}
    await world.verify()
    assert (world.test.obstacle, world.test.error) == ("the disk is full", "")


@scenario
async def test_an_error_that_does_not_repeat_is_no_failure(world):
    await world.prove()
    before, world.target.refusals["check files"] = world.test.passed_at, DAMAGED
    await world.run(work="trial")
    await world.until(lambda: ("check disk", "") in world.target.calls)
    world.target.refusals.clear()
    await world.until(lambda: not world.status().is_test_requested)
    assert world.test.passed_at > before and not world.test.error


INTERRUPTIONS = {
    "update": lambda world: world.use_image(NEWER_POSTGRES),
    "restore": lambda world: world.restore(),
    "drain": lambda world: world.set_availability(world.home, Availability.DRAIN),
    "cancel": lambda world: world.cluster.call(ADMIN, "Operations/CancelOperation", ref=f"test/{DATA}"),
}


@pytest.mark.parametrize("name", INTERRUPTIONS)
@scenario
async def test_a_test_gives_way_at_once_and_has_no_result(world, name):
    await world.begin_slow_test()
    tested_at, task_id = world.test.tested_at, world.copy_of_the_server().id
    await INTERRUPTIONS[name](world)
    await world.cluster.wait(5)
    assert (copy := world.copy_of_the_server()) is None or copy.id != task_id
    assert (world.test.tested_at, world.test.error) == (tested_at, "") and not world.status().is_test_requested


@scenario
async def test_a_backup_does_not_wait_for_a_test_and_deletes_nothing_meanwhile(world):
    await world.begin_slow_test()
    world.target.duration_s = 0.1
    transfer_id = world.test.transfer_id
    await world.run()
    assert world.test.transfer_id == transfer_id and world.target.keep_s[DATA] == 0


@scenario
async def test_a_test_that_hangs_is_stopped(world, monkeypatch):
    await world.prove(DUMP)
    monkeypatch.setattr(restore_tests, "MIN_TIME_LIMIT_S", 60.0)
    monkeypatch.setattr(world.target, "load_dump", lambda *_: asyncio.Event().wait())
    await world.run(work="trial")
    await world.until(world.copy_of_the_server)
    await world.cluster.wait(90)
    assert not world.leftovers()
    assert "had not ended" in world.test.obstacle and not world.test.error


@scenario
async def test_a_new_leader_completes_the_test(world):
    await world.begin_slow_test()
    before, world.target.duration_s = world.test.passed_at, 1.0
    await world.cluster.elect_leader()
    await world.until(lambda: world.test.passed_at > before and not world.leftovers())


@scenario
async def test_the_volume_is_deleted_when_a_lost_node_returns(world):
    await world.begin_slow_test()
    await world.lose(world.home)
    await world.until(lambda: not world.status().is_test_requested)
    await world.cluster.wait(120)
    assert world.test.obstacle and not world.test.error and world.copies(f"{DATA}.test")
    world.cluster.workers[world.home].is_reachable = True
    await world.until(lambda: not world.leftovers())


@scenario
async def test_removing_the_service_ends_its_test(world):
    await world.begin_slow_test()
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.cluster.wait(5)
    assert not world.leftovers()


@pytest.mark.parametrize(("size_bytes", "is_repeated"), [(1, True), (restore_tests.MAX_WEEKLY_BYTES + 1, False)])
@scenario
async def test_only_a_backup_of_limited_size_is_tested_weekly(world, size_bytes, is_repeated):
    await world.prove()
    status, later = world.status(), world.test.tested_at + restore_tests.INTERVAL_S
    assert not restore_tests.is_due(status, size_bytes, later - 1)
    assert restore_tests.is_due(status, size_bytes, later) is is_repeated


@scenario
async def test_a_service_that_is_no_database_gets_no_test(world):
    await world.use_image("uploads:1-8000")
    await world.back_up()
    await world.cluster.wait(30)
    assert world.test is None
