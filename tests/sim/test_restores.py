"""Restores that meet other commands, on the simulated cluster of `production/`."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.backups.restore_source import DEPLOY_TIMEOUT_S
from swarmpy.manager.store.tables import NODES, SECRETS, SERVICES
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import Placement, ServiceMode
from swarmpy.model.states import NodeState, VolumeAffinity
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production.model import ADMIN, DATABASE, SECRET, WEB
from tests.sim.production.stack_releases import service
from tests.sim.production.terminal import run_command
from tests.sim.test_backups import BY_HAND, DUMP, BackupWorld, scenario
from tests.sim.test_transfers import DATA


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


async def start_loading(world: BackupWorld) -> Service:
    """Start a slow restore of a dump, and return its loader."""
    await world.back_up(DUMP)
    await world.cluster.wait(5)
    await world.restore()
    world.target.duration_s = 60
    await world.until(lambda: ("load", DATA) in world.target.calls)
    (loader,) = (one for one in world.cluster.store.view().all(SERVICES) if ".restore-" in one.name)
    return loader


async def remove_database(world: BackupWorld):
    """Remove the service after a dump, and return its spec."""
    await world.back_up(DUMP)
    await world.cluster.wait(5)
    spec = world.cluster.service(DATABASE).spec
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.cluster.wait(15)
    return spec


@scenario
async def test_a_loader_is_not_listed_and_cannot_be_updated(world):
    loader = await start_loading(world)
    assert loader.name not in str(await world.cluster.call(ADMIN, "ListServices"))
    with pytest.raises(SwarmError, match="update service shop_db instead"):
        await world.change(loader.name, labels={})
    await world.assert_runs_on_the_backup(world.home)


@scenario
async def test_rotating_a_secret_does_not_disturb_a_restore(world):
    container = world.cluster.service(DATABASE).spec.task.container
    await world.update(container=replace(container, secrets=world.cluster.service(WEB).spec.task.container.secrets))
    loader = await start_loading(world)
    (secret,) = world.cluster.store.view().find(SECRETS, "name", SECRET)
    spec = to_proto(replace(secret.spec, data=b"another password"))
    response = await world.cluster.call(ADMIN, "UpdateSecret", ref=secret.id, version=secret.version, spec=spec)
    assert loader.id not in str(response) and loader.name not in str(response)
    await world.assert_runs_on_the_backup(world.home)


@scenario
async def test_removing_a_service_removes_its_loader(world):
    loader = await start_loading(world)
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    assert world.cluster.store.view().get(SERVICES, loader.id) is None


@pytest.mark.parametrize("is_running", [False, True])
@scenario
async def test_no_backup_expires_while_its_volume_is_restored_under_a_new_name(world, is_running):
    await world.back_up(DUMP)
    await world.until(lambda: world.status().test.passed_at)
    back_up = partial(world.cluster.call_backups, ADMIN, "RunBackups", ref=DATABASE, work="backup")
    if is_running:
        world.target.hanging.add(DATA)
        await back_up()
        await world.until(lambda: world.target.running)
        world.target.hanging.clear()
    await world.restore(new_name="copy")
    if not is_running:
        await back_up()
    await world.until(lambda: len(world.target.points[DATA]) == 2)
    assert not world.transfer.has_ended and world.target.keep_s[DATA] == 0
    await world.ended()
    await world.run()
    assert world.target.keep_s[DATA] == DUMP.keep_s > 0


@scenario
async def test_a_dump_is_restored_when_its_removed_service_is_deployed_again(world):
    spec = await remove_database(world)
    await world.restore()
    await world.cluster.wait(30)
    assert "waits for a service" in world.transfer.message
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    await world.until(lambda: world.transfer.is_committed, always=lambda: not world.nodes_of(DATABASE))
    await world.until(lambda: world.nodes_of(DATABASE))
    await world.assert_runs_on_the_backup(world.home)


@scenario
async def test_a_service_that_was_deployed_for_a_restore_does_not_start_empty_if_that_fails(world):
    spec = await remove_database(world)
    await world.disks.remove(world.home, DATA)
    await world.cluster.wait(5)
    world.target.refusals["load"] = precondition("the dump is damaged")
    await world.restore()
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    assert (await world.ended()).error == "the dump is damaged"
    await world.cluster.wait(60)
    assert not world.nodes_of(DATABASE) and Condition.DATA_MISSING in await world.conditions()
    world.target.refusals.clear()
    await world.restore()
    await world.until(lambda: world.nodes_of(DATABASE))
    await world.assert_runs_on_the_backup(world.transfer.node_id)


@scenario
async def test_a_restore_does_not_wait_forever_for_a_deploy(world):
    await remove_database(world)
    await world.restore()
    await world.cluster.wait(DEPLOY_TIMEOUT_S)
    assert "no service was deployed" in (await world.ended()).error


@scenario
async def test_a_restore_refuses_a_node_that_has_not_connected_since_the_swarm_was_restored(world):
    await world.back_up()
    world.cluster.workers[world.other].disconnect(loses_power=True)
    unconfirmed = replace(world.cluster.node(world.other), state=NodeState.UNKNOWN, boot_id="")
    await world.cluster.store.update(lambda tx: tx.update(NODES, unconfirmed))
    with pytest.raises(SwarmError, match="has not connected since"):
        await world.restore(node=world.other)


@scenario
async def test_a_plan_names_the_backup_and_the_replicas_and_starts_nothing(world):
    await world.back_up()
    response = await world.cluster.call_restores(ADMIN, "PlanRestore", volumes=[DATA])
    planned = from_proto(response.transfer, VolumeTransfer)
    assert (planned.node_name, planned.backups[0].point) == (world.home, world.target.points[DATA][-1])
    assert list(response.replicas) == [f"{DATABASE}.1"]
    await world.cluster.wait(10)
    assert ("restore", DATA) not in world.target.calls


@pytest.mark.parametrize(("affinity", "is_lost"), [(VolumeAffinity.REQUIRE, True), (VolumeAffinity.NONE, False)])
@scenario
async def test_a_replica_that_is_not_tied_to_its_node_has_no_lost_data(world, affinity, is_lost):
    await world.update(placement=Placement(volume_affinity=affinity, constraints=(f"node.id=={world.home}",)))
    await world.lose(world.home)
    response = await world.cluster.call_restores(ADMIN, "FindLostData")
    assert (DATA in [lost.source for lost in response.lost]) == is_lost


@scenario
async def test_a_restore_names_the_program_that_its_loader_waits_for(world):
    await world.back_up(DUMP)
    await world.cluster.wait(5)
    world.cluster.workers[world.home].break_runtime(is_noticed=True)
    await world.cluster.wait(2)
    await world.restore()
    await world.cluster.wait(20)
    assert "runc" in world.transfer.message
    world.cluster.workers[world.home].repair_runtime()
    await world.assert_runs_on_the_backup(world.home)


@pytest.mark.parametrize("replicas", [1, 3])
@scenario
async def test_the_recovery_of_lost_data_leaves_a_member_out_while_another_one_runs(world, replicas):
    spec = service("etcd", 1, volume="etcd-{{.Task.Slot}}", mode=ServiceMode(replicas=replicas)).spec
    placement = Placement(constraints=("node.role==worker",), max_replicas=1)
    spec = replace(spec, task=replace(spec.task, placement=placement))
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    await world.cluster.wait(15)
    await world.back_up(BY_HAND, spec.name)
    await world.lose(world.nodes_of(spec.name)[0])
    output = (await run_command(world.cluster, "volume", "restore", "--lost", "--yes")).output
    is_restored = any(call == "restore" and "etcd" in volume for call, volume in world.target.calls)
    assert is_restored == (replicas == 1)
    assert ("service abandon-data app_etcd." in output and "volume restore app_etcd-" in output) == (replicas == 3)
