"""No update or rollback ends a service's backups silently, on the simulated cluster of `production/`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import FailureAction, MountType, UpdateOrder, VolumeAffinity
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, DATABASE, OPERATOR, image
from tests.sim.test_backups import BY_HAND, scenario

DAILY = replace(BY_HAND, schedule="@daily")


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def spec_of(world):
    return world.cluster.service(DATABASE).spec


def task_with(world, affinity=None, **container):
    task = spec_of(world).task
    placement = task.placement if affinity is None else replace(task.placement, volume_affinity=affinity)
    return replace(task, placement=placement, container=replace(task.container, **container))


async def update(world, deploy_id="", **fields) -> str:
    """Return the warnings of an update, having checked that a dry run has them too."""
    old = world.cluster.service(DATABASE)
    spec = to_proto(replace(old.spec, **fields))
    planned = await world.cluster.call(ADMIN, "CheckSpec", service=spec)
    request = {"service_id": old.id, "version": old.version, "spec": spec, "deploy_id": deploy_id}
    warnings = (await world.cluster.call(ADMIN, "UpdateService", **request)).warnings
    assert set(warnings) == set(planned.warnings)
    await world.cluster.wait(60)
    return "\n".join(warnings)


async def roll_back(world) -> str:
    old = world.cluster.service(DATABASE)
    response = await world.cluster.call(
        OPERATOR, "UpdateService", service_id=old.id, version=old.version, rollback=True
    )
    return "\n".join(response.warnings)


@scenario
async def test_a_rollback_keeps_backups_that_came_with_the_update(world):
    await world.add_target()
    before = spec_of(world).task
    await update(world, backup=DAILY, task=task_with(world, image=image(2)))
    assert "keeps its backups" in await roll_back(world)
    assert (spec_of(world).backup, spec_of(world).task) == (DAILY, before)


@scenario
async def test_an_automatic_rollback_keeps_them_too(world):
    await world.add_target()
    before, config = spec_of(world).task, replace(spec_of(world).update, failure_action=FailureAction.ROLLBACK)
    await update(world, backup=DAILY, update=config, task=task_with(world, image=image(2, crashes=True)))
    assert (spec_of(world).backup, spec_of(world).task) == (DAILY, before)


@scenario
async def test_a_rollback_that_drops_require_says_so(world):
    await update(world, task=task_with(world, VolumeAffinity.PREFER))
    await update(world, task=task_with(world, VolumeAffinity.REQUIRE))
    assert "volume affinity is no longer require" in await roll_back(world)


@scenario
async def test_an_update_that_weakens_backups_says_so_once(world):
    await world.back_up(DAILY)
    options = {"type": "ext4", "device": "/dev/sdb"}
    disk = Mount(type=MountType.VOLUME, source="uploads", target="/uploads", driver_options=options)
    for fields, text in (
        ({"backup": replace(DAILY, keep_s=3600.0)}, "kept for 1h0m0s, which is less than the time between two"),
        ({"update": replace(spec_of(world).update, order=UpdateOrder.START_FIRST)}, "two tasks write to volume"),
        (
            {"task": task_with(world, mounts=(*spec_of(world).task.container.mounts, disk))},
            "uploads is not backed up, because it mounts a device",
        ),
        ({"backup": None}, "backups are turned off"),
    ):
        assert text in await update(world, **fields)
        assert text not in await update(world, labels={**spec_of(world).labels, "again": text})


@scenario
async def test_a_service_that_returns_without_its_backups_is_warned(world):
    await world.back_up()
    spec = replace(spec_of(world), backup=None)
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.cluster.wait(15)
    created = await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    assert "volume shop_data used to be backed up" in "".join(created.warnings)


@scenario
async def test_a_mistyped_target_is_refused_except_in_a_deploy(world):
    await world.add_target()
    with pytest.raises(SwarmError, match="there is no backup target mian: use main"):
        await update(world, backup=replace(DAILY, target="mian"))
    assert "there is no backup target mian" in await update(world, "deploy", backup=replace(DAILY, target="mian"))
    await update(world, labels={**spec_of(world).labels, "other": "change"})


@scenario
async def test_a_retention_that_looks_like_months_is_refused_only_when_it_is_set(world):
    await world.back_up(replace(DAILY, schedule="* * * * *", keep_s=360.0))
    await update(world, backup=replace(DAILY, keep_s=360.0))
    with pytest.raises(SwarmError, match="write 360d for 12 months"):
        await update(world, backup=replace(DAILY, keep_s=720.0))
