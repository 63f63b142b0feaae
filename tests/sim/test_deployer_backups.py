"""What a deployer can do to existing backups, on the simulated cluster of `production/`, with the real expiry rule."""

from __future__ import annotations

import math
import random
from datetime import UTC, datetime
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.backup.restic.snapshots import Snapshot, Tag, expired
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.backups.guard import MAX_HOLDS
from swarmpy.manager.store.tables import BACKUPS, SERVICES
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, DATABASE, OPERATOR, STACK, initial_spec
from tests.sim.test_backups import ACCESS, WAL, BackupWorld
from tests.sim.test_transfers import DATA
from tests.sim.test_transfers import scenario as transfer_scenario

DEPLOYER = Principal("ci", (Grant(Role.DEPLOYER, (STACK,), ("managers",)),))
LONG = BackupPolicy(schedule="@yearly", keep_s=601.0)
SHORT = replace(LONG, keep_s=1.0)
NARROWER = {
    "off": None,
    "exclude": replace(SHORT, exclude=("*.db",)),
    "live": replace(SHORT, mode=BackupMode.LIVE),
    "dump": replace(SHORT, mode=BackupMode.DUMP, dump_command=("true",), restore_command=("true",)),
}


class StoredSnapshot(Snapshot, frozen=True):
    stored: BackupPoint | None = None

    @property
    def point(self) -> BackupPoint:
        return self.stored


class World(BackupWorld):
    """Its target deletes what has expired, as a node does after a backup."""

    def __init__(self, cluster, model) -> None:
        super().__init__(cluster, model)
        self._save, self.target.save_volumes = self.target.save_volumes, self._save_and_expire
        self.on_expiry = lambda _point: None

    async def _save_and_expire(self, node_id, repositories, policy, *others, **options):
        saved = await self._save(node_id, repositories, policy, *others, **options)
        points, date = self.target.points[DATA], datetime.fromtimestamp(0, UTC)
        snapshots = [StoredSnapshot(id=point.id, time=date, tags=(Tag.BACKUP,), stored=point) for point in points]
        gone = expired(snapshots, saved[0].point, policy.keep_s, pinned=self.target.pinned[DATA])
        for point in [point for point in points if point.id in gone]:
            self.on_expiry(point)
            points.remove(point)
        return saved

    @property
    def ids(self) -> list[str]:
        return [point.id for point in self.target.points[DATA]]

    async def set_policy(self, caller, policy) -> None:
        """Change the database's settings, or deploy it again with them."""
        if not self.cluster.store.view().count(SERVICES, "name", DATABASE):
            await self.cluster.call(
                caller, "CreateService", spec=to_proto(replace(initial_spec(DATABASE), backup=policy))
            )
        else:
            old = self.cluster.service(DATABASE)
            spec = to_proto(replace(old.spec, backup=policy))
            await self.cluster.call(caller, "UpdateService", service_id=old.id, version=old.version, spec=spec)
        await self.cluster.wait(12)

    async def remove(self, caller) -> None:
        await self.cluster.call(caller, "RemoveService", ref=DATABASE)
        await self.cluster.wait(12)

    async def make(self, count: int, caller=ADMIN) -> list[str]:
        for _ in range(count):
            await self.run(caller=caller)
            await self.cluster.wait(3)
        return self.ids

    async def begin(self, policy=LONG) -> list[str]:
        """Make four backups as an admin."""
        await self.add_target()
        await self.set_policy(ADMIN, policy)
        return await self.make(4)

    async def narrowings(self) -> list[str]:
        return [issue.cause for issue in await self.cluster.issues() if issue.condition == Condition.BACKUP_NARROWED]


scenario = partial(transfer_scenario, world_type=World)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_a_deployers_shorter_keep_applies_only_to_new_backups(world):
    old = await world.begin()
    await world.set_policy(DEPLOYER, SHORT)
    await world.make(3, DEPLOYER)
    ids = await world.make(6)
    assert ids[:4] == old and len(ids) == 7 and not await world.narrowings()
    await world.cluster.wait(LONG.keep_s)
    assert len(await world.make(3)) == 3 and not world.status().guard.holds


@pytest.mark.parametrize("is_redeployed", [False, True])
@scenario
async def test_an_admins_shorter_keep_applies_to_all_backups(world, is_redeployed):
    await world.begin()
    await world.set_policy(DEPLOYER, replace(LONG, keep_s=500.0))
    if is_redeployed:
        await world.remove(ADMIN)
    await world.set_policy(ADMIN, SHORT)
    assert len(await world.make(1)) == 3


@scenario
async def test_a_longer_keep_protects_the_earlier_backups_even_if_it_is_taken_back(world):
    old = await world.begin(SHORT)
    await world.set_policy(DEPLOYER, LONG)
    await world.set_policy(DEPLOYER, SHORT)
    assert (await world.make(5))[:3] == old


@pytest.mark.parametrize("caller", [DEPLOYER, OPERATOR])
@scenario
async def test_extra_backups_do_not_displace_the_newest_three(world, caller):
    old = await world.begin(SHORT)
    assert (await world.make(4, caller))[:3] == old
    for left in (2, 1, 0):
        assert [point for point in await world.make(1) if point in old] == old[3 - left :]


@scenario
async def test_a_faster_schedule_does_not_displace_the_newest_three(world):
    old = await world.begin(SHORT)
    await world.set_policy(DEPLOYER, replace(SHORT, schedule="* * * * *"))
    await world.cluster.wait(330)
    assert world.ids[:3] == old and len(world.ids) == 6 and not await world.narrowings()


@pytest.mark.parametrize("is_redeployed", [False, True])
@pytest.mark.parametrize("change", NARROWER)
@scenario
async def test_the_last_backup_before_a_narrowing_stays_until_an_admin_accepts(world, change, is_redeployed):
    last = (await world.begin(SHORT))[-1]
    if is_redeployed:
        await world.remove(DEPLOYER)
        assert not await world.narrowings()
    await world.set_policy(DEPLOYER, NARROWER[change])
    assert len(await world.narrowings()) == 1
    await world.set_policy(DEPLOYER, NARROWER[change] or SHORT)
    ids = await world.make(6)
    assert ids[0] == last and len(ids) == 4 and await world.narrowings()
    await world.cluster.call_backups(ADMIN, "AcceptVolume", volume=DATA)
    assert last not in await world.make(1) and not await world.narrowings()


@pytest.mark.parametrize("change", NARROWER)
@scenario
async def test_an_admins_narrowing_needs_no_acceptance(world, change):
    await world.begin()
    await world.set_policy(DEPLOYER, LONG)
    await world.set_policy(ADMIN, NARROWER[change])
    assert not await world.narrowings()


@pytest.mark.parametrize("caller", [ADMIN, DEPLOYER])
@scenario
async def test_excluding_a_mount_narrows_only_that_volumes_backups(world, caller):
    await world.mount(WAL)
    await world.begin()
    await world.set_policy(DEPLOYER, LONG)
    await world.set_policy(caller, replace(LONG, exclude=(WAL.target,)))
    summaries = [issue.summary for issue in await world.cluster.issues()]
    assert summaries == [f"a deployer has narrowed the backups of volume {WAL.source}"] * (caller is DEPLOYER)


@scenario
async def test_turned_off_backups_can_be_accepted_and_outlast_the_service(world):
    await world.begin()
    await world.set_policy(DEPLOYER, None)
    await world.remove(DEPLOYER)
    assert await world.narrowings() == ["the backups were turned off"]
    await world.cluster.call_backups(ADMIN, "AcceptVolume", volume=DATA)
    assert not await world.narrowings()


@scenario
async def test_a_detour_through_another_target_expires_nothing(world):
    old = await world.begin()
    await world.add_target("second", replace(ACCESS, url="s3://host/b"))
    await world.set_policy(DEPLOYER, replace(SHORT, target="second"))
    await world.set_policy(DEPLOYER, SHORT)
    assert (await world.make(4))[:4] == old and await world.narrowings() == ["the target was changed from main"]


@scenario
async def test_backups_whose_status_was_forgotten_are_kept_from_a_deployer(world):
    old = await world.begin()
    await world.remove(ADMIN)
    await world.cluster.store.update(lambda tx: tx.delete(BACKUPS, DATA))
    await world.set_policy(DEPLOYER, SHORT)
    assert (await world.make(4))[:4] == old


@scenario
async def test_holds_are_bounded_and_viewers_see_no_commands_in_them(world):
    last_before = (await world.begin())[-1:]
    for number in range(MAX_HOLDS + 2):
        await world.set_policy(DEPLOYER, replace(NARROWER["dump"], dump_command=("hunter2", str(number))))
        last_before += (await world.make(1))[-1:]
    assert len(world.status().guard.holds) == MAX_HOLDS and set(last_before[:-1]) <= set(await world.make(3))
    assert b"hunter2" not in (await world.cluster.call_backups(OPERATOR, "ListBackups")).SerializeToString()


@pytest.mark.parametrize("seed", range(6))
@scenario
async def test_a_deployers_random_calls_expire_no_backup_sooner(world, seed):
    """A backup may go only once it is older than every retention that has applied to it."""
    rng, clock = random.Random(seed), world.cluster.clock
    policy: BackupPolicy | None = replace(LONG, keep_s=301.0)
    entitled_s, is_deployed = dict.fromkeys(await world.begin(policy), 301.0), True
    deleted: list[tuple[str, float]] = []
    world.on_expiry = lambda point: deleted.append((point.id, clock.now() + 1 - point.created_at))

    for _ in range(50):
        action = rng.choice(["change", "change", "narrow", "run", "run", "remove", "wait", "wait", "elect"])
        known = world.ids
        if action in ("change", "narrow"):
            new = rng.choice(list(NARROWER.values())) if action == "narrow" else policy or LONG
            if new is None and policy is not None and not world.status().backup.running_since:
                entitled_s[known[-1]] = math.inf
            schedule, keep_s = rng.choice(["@yearly", "* * * * *"]), rng.choice([1.0, 1.0, 61.0, 400.0])
            policy, is_deployed = new and replace(new, schedule=schedule, keep_s=keep_s), True
            await world.set_policy(DEPLOYER, policy)
        elif action == "run" and is_deployed and policy is not None:
            await world.make(2, rng.choice([DEPLOYER, OPERATOR]))
        elif action == "remove" and is_deployed:
            is_deployed = False
            await world.remove(DEPLOYER)
        elif action == "elect":
            await world.cluster.elect_leader()
        await world.cluster.wait(70 if action == "wait" else 5)
        for key in known if is_deployed and policy is not None else ():
            entitled_s[key] = max(entitled_s.get(key, 0.0), policy.keep_s if key in world.ids else 0.0)
    await world.set_policy(DEPLOYER, replace(SHORT, schedule="* * * * *"))
    await world.cluster.wait(301)
    assert deleted and not [key for key, age_s in deleted if age_s < entitled_s.get(key, 0.0)]
