"""Read-backs beside backups, and broken connections to a target, on the simulated cluster."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.backups.plan import FIRST_RETRY_S
from swarmpy.model.storage.backup import BackupWork
from swarmpy.reasons import Reason
from tests.sim.production.model import ADMIN, DATABASE
from tests.sim.test_backups import BY_HAND, DUMP, EVERY_MINUTE, scenario
from tests.sim.test_transfers import DATA

DISCONNECTED = precondition("connection lost", Reason.TARGET_DISCONNECTED)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_backups_run_on_time_during_a_trial_and_delete_nothing(world):
    await world.back_up(replace(EVERY_MINUTE, keep_s=3600.0))
    await world.cluster.wait(5)
    world.target.duration_s = 200
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="trial")
    await world.until(lambda: world.status().trial.running_since)
    await world.cluster.wait(1)
    world.target.duration_s, before = 1, len(world.target.points[DATA])
    await world.cluster.wait(185)
    assert world.status().trial.running_since and len(world.target.points[DATA]) >= before + 3
    assert world.target.keep_s[DATA] == 0
    await world.cluster.wait(90)
    assert not world.status().trial.is_requested and not world.status().trial.error
    assert world.target.keep_s[DATA] == 3600


@scenario
async def test_a_backup_survives_a_restart_of_an_sftp_server(world):
    await world.back_up()
    world.target.refusals["save"] = DISCONNECTED
    await world.cluster.call_backups(ADMIN, "RunBackups", ref=DATABASE, work="backup")
    await world.cluster.wait(55)
    assert world.status().backup.running_since
    world.target.refusals.clear()
    await world.until(lambda: not world.status().backup.is_requested)
    assert len(world.target.points[DATA]) == 2 and not world.status().backup.error

    world.target.refusals["save"] = DISCONNECTED
    await world.run()
    assert world.status().backup.error == "connection lost"


@pytest.mark.parametrize(("policy", "call"), [(BY_HAND, "restore"), (DUMP, "load")], ids=["files", "dump"])
@scenario
async def test_a_restore_survives_a_restart_of_an_sftp_server(world, policy, call):
    await world.back_up(policy)
    await world.cluster.wait(5)
    world.target.refusals[call] = DISCONNECTED
    await world.restore()
    await world.until(lambda: (call, DATA) in world.target.calls)
    await world.cluster.wait(20)
    world.target.refusals.clear()
    await world.assert_runs_on_the_backup(world.home)


@pytest.mark.parametrize(
    ("error", "is_retried_soon"),
    [(SwarmError(Code.UNAVAILABLE, "node w1 is not responding"), True), (precondition("a pack is damaged"), False)],
)
@scenario
async def test_a_trial_that_has_lost_its_node_is_retried_as_soon_as_a_backup(world, error, is_retried_soon):
    await world.back_up()
    await world.cluster.wait(5)
    world.target.refusals["verify"] = error
    await world.run(work="trial")
    assert world.status().trial.error == error.message
    world.target.refusals.clear()
    await world.cluster.wait(FIRST_RETRY_S[BackupWork.BACKUP] + 30)
    assert (not world.status().trial.error) is is_retried_soon
