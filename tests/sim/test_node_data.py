"""Commands that depend on where the replicas' data is, on the simulated cluster: drain, node rm and service run."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.model.spec.service_spec import Placement, ServiceMode
from swarmpy.model.states import Availability, ModeKind, NodeRole, VolumeAffinity
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production import model as shop
from tests.sim.production.model import ADMIN, DATABASE, DEPLOYER, OPERATOR, QUORUM, WEB
from tests.sim.test_transfers import DATA, World, scenario, world  # noqa: F401 (a fixture)

# ruff: noqa: F811  # tests name the fixture


async def remove_node(world: World, name: str, **fields) -> None:
    await world.change(NODES, name, spec=replace(world.cluster.node(name).spec, role=NodeRole.WORKER))
    await world.cluster.call(ADMIN, "RemoveNode", ref=name, **fields)


async def run(world: World, ref: str, caller=ADMIN, **fields) -> Service:
    response = await world.cluster.call(caller, "RunCommand", ref=ref, command=["ls"], **fields)
    await world.cluster.wait(5)
    return from_proto(response.service, Service)


@scenario
async def test_a_drain_lists_data_and_interruptions(world: World) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    await world.create(shop.initial_spec(WEB), "agent", mode=ServiceMode(kind=ModeKind.GLOBAL))
    agent = f"global service agent will stop on node {world.home}"
    staying, moving = [
        await world.cluster.call(ADMIN, "GetDrainImpact", ref=world.home, move_volumes=flag) for flag in (False, True)
    ]
    assert staying.warnings[0].startswith("shop_db.1 will not run")
    assert (staying.warnings[1:], staying.volumes) == ([agent], [DATA])
    assert (moving.warnings, moving.volumes) == ([agent], [DATA])

    await world.move(to_node="")
    await world.ended()
    assert not (await world.cluster.call(ADMIN, "GetDrainImpact", ref=world.home)).volumes


@scenario
async def test_a_volume_moves_off_a_node_that_is_drained_already(world: World) -> None:
    await world.update(placement=Placement(volume_affinity=VolumeAffinity.REQUIRE))
    await world.set_availability(world.home, Availability.DRAIN)
    await world.cluster.wait(10)
    await world.move()
    assert not (await world.ended()).details
    await world.assert_runs_with_every_write(world.other)


@pytest.mark.parametrize("affinity", [VolumeAffinity.REQUIRE, VolumeAffinity.PREFER])
@scenario
async def test_a_node_with_the_only_copy_is_removed_only_once_that_is_settled(world: World, affinity) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    await world.update(placement=Placement(volume_affinity=affinity))
    world.model.excused.add(DATA)
    await world.lose(world.home)
    await world.cluster.wait(10)
    with pytest.raises(SwarmError, match="has the only up-to-date copy of volume shop_data of shop_db"):
        await remove_node(world, world.home)
    if affinity is VolumeAffinity.PREFER:
        await world.cluster.call(ADMIN, "AcknowledgeData", ref=DATABASE)
    else:
        await world.import_(world.other)
        await world.ended()
    await remove_node(world, world.home)


@scenario
async def test_force_gives_up_the_only_copy(world: World) -> None:
    world.model.excused.add(DATA)
    await world.lose(world.home)
    await remove_node(world, world.home, force=True)


@scenario
async def test_a_command_runs_on_the_data_of_its_replica(world: World) -> None:
    members = {process.slot: process.node for process in world.cluster.serving(QUORUM)}
    for number, slot in enumerate((3, 2), 1):
        job = await run(world, QUORUM, slot=slot)
        (process,) = world.cluster.serving(f"shop_etcd-run{number}")
        assert (process.node, process.volumes) == (members[slot], [f"shop_member{slot}"])
        assert job.spec.task.container.secrets == world.cluster.service(QUORUM).spec.task.container.secrets
    with pytest.raises(SwarmError, match="has no replica 4"):
        await run(world, QUORUM, slot=4)
    with pytest.raises(SwarmError, match="has no replica 2"):
        await run(world, DATABASE, slot=2)


@scenario
async def test_a_command_finds_the_data_of_a_stopped_service_and_gets_no_traffic(world: World) -> None:
    old = world.cluster.service(DATABASE)
    spec = to_proto(replace(old.spec, mode=ServiceMode(replicas=0)))
    world.cluster.workers[world.home].disconnect(loses_power=False)  # it cannot report that the task has stopped
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)
    await world.cluster.wait(0.5)
    with pytest.raises(SwarmError, match="is still stopping"):
        await run(world, DATABASE)
    with pytest.raises(SwarmError, match="is still stopping"):
        await world.cluster.call_transfers(ADMIN, "LocateVolume", name=DATA)
    world.cluster.workers[world.home].is_reachable = True
    await world.cluster.wait(5)
    job = await run(world, DATABASE)
    assert [task.node_id for task in world.cluster.store.view().find(TASKS, "service_id", job.id)] == [world.home]
    assert not (await run(world, WEB, DEPLOYER)).spec.routes
    with pytest.raises(SwarmError, match="needs the deployer role"):
        await run(world, WEB, OPERATOR)


@scenario
async def test_no_reverse_proxy_finds_a_command_by_its_labels(world: World) -> None:
    old, labels = world.cluster.service(DATABASE), {"traefik.enable": "true", "caddy_0": "a.example", "team": "shop"}
    task = replace(old.spec.task, container=replace(old.spec.task.container, labels=labels))
    spec = to_proto(replace(old.spec, labels=old.spec.labels | labels, task=task))
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)
    job = (await run(world, DATABASE)).spec
    assert (job.labels, job.task.container.labels) == (old.spec.labels | {"team": "shop"}, {"team": "shop"})


@scenario
async def test_a_command_is_refused_while_its_data_is_moving_or_out_of_reach(world: World) -> None:
    await world.move()
    with pytest.raises(SwarmError, match="the move of volume shop_data has not ended"):
        await run(world, DATABASE)
    await world.ended()
    await world.set_availability(world.other, Availability.PAUSE)
    with pytest.raises(SwarmError, match=f"node {world.other}, which has the data of shop_db, takes no tasks"):
        await run(world, DATABASE)


@scenario
async def test_a_command_is_refused_while_the_node_with_its_data_is_being_rebooted(world: World) -> None:
    await world.reboot(world.home)
    await world.until(lambda: world.cluster.node(world.home).is_cordoned)
    with pytest.raises(SwarmError, match="takes no tasks because it is being rebooted"):
        await run(world, DATABASE)
