"""The order of backups under a wrong clock and beside a clone, on the simulated cluster of `production/`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.backups import histories
from swarmpy.manager.store.tables import BACKUPS
from swarmpy.model.alerts.issues import Condition, Severity
from swarmpy.model.storage.backup import BackupPoint, BackupState
from swarmpy.model.storage.backup_order import age_s, new_history
from tests.sim.production.model import ADMIN
from tests.sim.test_backups import scenario
from tests.sim.test_transfers import DATA

DAY_S = 86400.0


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def clone_backs_up(world, volume=DATA) -> BackupPoint:
    """Add the backup of a copy of the swarm that has just booted."""
    points = world.target.points[volume]
    known = points[-1].stamp
    stamp = new_history("clone", known.owner, known, points)
    stamp = replace(stamp, parent=known.history, number=stamp.number + 1)
    points.append(BackupPoint(id="clone", created_at=world.cluster.clock.now(), stamp=stamp))
    world.target.contents["clone"] = list(world.target.contents[points[0].id])
    return points[-1]


async def planned(world, **fields) -> str:
    response = await world.cluster.call_restores(ADMIN, "PlanRestore", volumes=[DATA], **fields)
    return response.transfer.backups[0].point.id


async def boot(world) -> None:
    world.cluster.boot.is_pending = True
    await world.cluster.elect_leader()
    await world.cluster.wait(15)


@pytest.mark.parametrize("error_s", [8 * 3600.0, 10 * DAY_S])
@scenario
async def test_a_restore_takes_the_last_backup_whatever_its_date(world, error_s):
    await world.back_up()
    for shift_s in (error_s, -error_s):
        world.cluster.clock.skipped_s += shift_s
        await world.run()
        assert await planned(world) == world.target.points[DATA][-1].id
    first, *later = world.target.points[DATA]
    assert all(0 < age_s(first, point) < 60 for point in later)


@scenario
async def test_backups_age_across_restarts_of_the_leader(world, monkeypatch):
    monkeypatch.setattr(histories, "CHECKPOINT_INTERVAL_S", 100.0)
    await world.back_up()
    await world.cluster.wait(170)
    await boot(world)
    await world.run()
    first, second = world.target.points[DATA]
    assert 100 < age_s(first, second) < 200


@pytest.mark.parametrize("event", ["nothing", "boot", "election"])
@scenario
async def test_a_clones_backups_are_a_critical_issue_until_an_admin_chooses(world, event):
    await world.back_up()
    await world.cluster.wait(10)
    own = world.target.points[DATA][-1].id
    if event == "boot":
        await boot(world)
    clone_backs_up(world)
    if event == "election":
        await world.cluster.elect_leader()
        await world.cluster.wait(15)
    with pytest.raises(SwarmError, match=rf"{own} of .*\(this swarm's\); clone of .*\(the other's\)"):
        await planned(world)
    assert await planned(world, backup="clone") == "clone"
    await world.run()
    (issue,) = await world.cluster.issues()
    assert (issue.condition, issue.severity) == (Condition.BACKUP_DIVERGED, Severity.CRITICAL)
    await boot(world)
    assert (await world.listing())[DATA] is BackupState.DIVERGED
    await world.cluster.call_backups(ADMIN, "AcceptVolume", volume=DATA)
    await world.cluster.wait(15)
    assert not await world.conditions()
    assert await planned(world) == world.target.points[DATA][-1].id != "clone"


@scenario
async def test_the_history_of_the_swarms_state_is_chosen_too(world):
    await world.back_up()
    await world.cluster.wait(10)
    clone_backs_up(world, "")
    await world.run("")
    assert (await world.listing())["(swarm)"] is BackupState.DIVERGED
    await world.cluster.call_backups(ADMIN, "AcceptVolume", volume="")
    await world.cluster.wait(15)
    assert not await world.conditions()


@pytest.mark.parametrize("has_booted", [True, False], ids=["disk", "disk and memory"])
@scenario
async def test_a_swarm_that_returns_to_an_older_state_continues_after_its_later_backups(world, has_booted):
    await world.back_up()
    older = world.status()
    for _ in range(3):
        await world.run()
    await world.cluster.wait(10)
    await world.cluster.store.update(lambda tx: tx.update(BACKUPS, replace(older, version=world.status().version)))
    if has_booted:
        await boot(world)
        assert await planned(world) == world.target.points[DATA][-1].id
    else:
        with pytest.raises(SwarmError, match="side by side"):
            await planned(world)
    await world.run()
    await world.cluster.wait(15)
    assert await planned(world) == world.target.points[DATA][-1].id and not await world.conditions()


@scenario
async def test_the_last_releases_backups_are_the_swarms_own_and_come_first(world):
    ahead = BackupPoint(id="ahead", created_at=world.cluster.clock.now() + 8 * 3600)
    world.target.points[DATA].append(ahead)
    await world.back_up()
    assert await planned(world) == world.target.points[DATA][-1].id != "ahead" and not await world.conditions()
