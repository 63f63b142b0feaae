"""Services that share volumes, in moves, reboots and releases on the simulated cluster of `production/`."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import VOLUME_TRANSFERS
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.states import MountType, UpdateOrder
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.model import ADMIN, image
from tests.sim.production.sharing import APP, CERTBOT, CERTS, MEDIA, NGINX, SHARERS, SharingOperations, sharer_spec
from tests.sim.production.shop import Shop, scenario


def nodes(world: Shop) -> list[str]:
    return [node for name in SHARERS for node in world.nodes_of(name)]


async def start_group(world: Shop) -> tuple[str, str]:
    """Return the group's node, and another."""
    await SharingOperations(world.cluster, world.model, random.Random(0)).create_sharers()
    (home,) = set(nodes(world))
    return home, next(name for name in NODE_NAMES if name != home)


@scenario
async def test_a_move_takes_the_whole_chain_along(world: Shop) -> None:
    _, other = await start_group(world)
    await world.cluster.call_transfers(ADMIN, "MoveVolume", name=MEDIA, to_node=other)
    await world.until(lambda: all(one.has_ended for one in world.cluster.store.view().all(VOLUME_TRANSFERS)))
    (transfer,) = world.cluster.store.view().all(VOLUME_TRANSFERS)
    assert (transfer.volumes, transfer.error, nodes(world)) == ((MEDIA, CERTS), "", [other] * 5)
    assert not await world.conditions()


@scenario
async def test_a_reader_does_not_return_to_its_directory_after_a_move(world: Shop) -> None:
    _, other = await start_group(world)
    spec = sharer_spec(NGINX)
    mounts = (*spec.task.container.mounts, Mount(MountType.BIND, "/srv/logs", "/logs"))
    task = replace(spec.task, container=replace(spec.task.container, mounts=mounts))
    await world.create(spec, "shop_logger", task=task)
    world.model.excused.add("/srv/logs")
    await world.cluster.call_transfers(ADMIN, "MoveVolume", name=MEDIA, to_node=other)
    await world.until(lambda: all(one.has_ended for one in world.cluster.store.view().all(VOLUME_TRANSFERS)))
    assert world.nodes_of("shop_logger") == [other] * 2


@scenario
async def test_readers_stay_with_the_data_while_its_node_reboots(world: Shop) -> None:
    home, _ = await start_group(world)
    await world.reboot(home)
    await world.finish(always=lambda: set(nodes(world)) <= {home})
    assert (world.rebooted(), nodes(world)) == ({home: 1}, [home] * 5)


@scenario
async def test_the_canary_of_a_reader_runs_with_the_data(world: Shop) -> None:
    home, _ = await start_group(world)
    old = world.cluster.service(NGINX)
    task = replace(old.spec.task, container=replace(old.spec.task.container, image=image(1)))
    spec = replace(old.spec, task=task, release=RolloutPolicy(canary_tasks=1))
    await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec))
    await world.until(lambda: world.cluster.service(NGINX).release.stage is RolloutStage.AWAITING_PROMOTION)
    assert world.nodes_of(NGINX) == [home] * 3


async def release_one_writer(world: Shop) -> str:
    """Lose the group's node, release the writer of one of its two volumes, and return that node."""
    home, _ = await start_group(world)
    world.model.note_outage(world.cluster, home)
    world.cluster.workers[home].disconnect(loses_power=True)
    await world.cluster.wait(15)
    await world.cluster.call(ADMIN, "ReleaseService", ref=CERTBOT)
    await world.cluster.wait(15)
    assert not nodes(world)
    return home


@scenario
async def test_a_released_writer_stays_with_the_rest_of_its_group(world: Shop) -> None:
    home = await release_one_writer(world)
    world.cluster.workers[home].is_reachable = True
    await world.until(lambda: nodes(world) == [home] * 5)


@scenario
async def test_a_group_leaves_together_once_all_its_writers_are_released(world: Shop) -> None:
    await release_one_writer(world)
    await world.cluster.call(ADMIN, "ReleaseService", ref=APP)
    await world.until(lambda: len(nodes(world)) == 5)
    assert len(set(nodes(world))) == 1


@pytest.mark.parametrize("seed", range(3))
@scenario
async def test_the_replicas_of_one_service_stay_with_their_volume(world: Shop, seed: int) -> None:
    rng = random.Random(seed)

    async def update() -> None:
        old = world.cluster.service(APP)
        task = replace(old.spec.task, container=replace(old.spec.task.container, image=image(rng.randint(1, 99))))
        policy = replace(old.spec.update, order=rng.choice(list(UpdateOrder)))
        spec = replace(old.spec, task=task, update=policy, mode=replace(old.spec.mode, replicas=rng.randint(1, 4)))
        await world.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec))

    async def move() -> None:
        other = rng.choice([name for name in NODE_NAMES if name not in world.nodes_of(APP)])
        await world.cluster.call_transfers(ADMIN, "MoveVolume", name=MEDIA, to_node=other)
        await world.until(lambda: all(one.has_ended for one in world.cluster.store.view().all(VOLUME_TRANSFERS)))

    async def cut_power() -> None:
        worker = world.cluster.workers[world.nodes_of(APP)[0]]
        world.model.note_outage(world.cluster, worker.name)
        worker.disconnect(loses_power=True)
        await world.cluster.wait(30)
        assert not world.nodes_of(APP)
        worker.is_reachable = True

    async def elect() -> None:
        await world.cluster.elect_leader()

    spec = sharer_spec(APP)
    world.model.services.append(APP)
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(replace(spec, labels={STACK_LABEL: "shop"})))
    for step in rng.sample([update, update, move, cut_power, elect], 5):
        await world.cluster.wait(60)
        assert world.nodes_of(APP) == world.nodes_of(APP)[:1] * world.cluster.service(APP).spec.mode.replicas != []
        await step()
    await world.cluster.wait(60)
    assert len(set(world.nodes_of(APP))) == 1 and not await world.conditions()
