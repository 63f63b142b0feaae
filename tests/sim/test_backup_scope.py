"""Backups and restores of directories and of each node's copy of a volume, on the simulated cluster."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Mount, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, MountType
from swarmpy.model.storage.backup import MAX_UNNAMED_BYTES, BackupState, BackupStatus, LostData
from swarmpy.model.storage.backup_scope import directory_backup_name
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.model import ADMIN, DATABASE
from tests.sim.production.worker import LOCAL_DISK
from tests.sim.test_backups import BY_HAND, DUMP, scenario
from tests.sim.test_transfers import DATA

UPLOADS = f"{LOCAL_DISK}uploads"
NAME = directory_backup_name("shop", UPLOADS)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def bind(path: str) -> Mount:
    return Mount(type=MountType.BIND, source=path, target=f"/mnt{path}")


async def with_uploads(world, *others: Mount) -> None:
    await world.mount(bind(UPLOADS), *others)
    world.disks.contents[world.home, UPLOADS] = [-1]


async def omissions(world) -> dict[str, str]:
    statuses = (await world.cluster.call_backups(ADMIN, "ListBackups")).backups
    return {
        status.name: status.left_out for status in (from_proto(s, BackupStatus) for s in statuses) if status.left_out
    }


@scenario
async def test_a_directory_is_saved_with_the_volume_and_the_listing_names_what_is_not(world):
    nfs = Mount(type=MountType.VOLUME, source="nas", target="/nas", driver_options={"type": "nfs", "device": ":/a"})
    await with_uploads(world, bind("/nfs/media"), bind("/var/log/app"), bind(f"{LOCAL_DISK}cache"), nfs)
    await world.back_up(replace(BY_HAND, exclude=(f"{LOCAL_DISK}cache", "*.tmp")))
    assert world.saved(NAME)[0] == -1 and world.target.points[NAME][0].run == world.target.points[DATA][0].run
    assert world.target.sources[NAME].exclude == ("**/*.tmp",) and world.status(NAME).pause_s
    assert (await world.listing())[UPLOADS] is BackupState.OK
    assert await omissions(world) == {
        "/nfs/media": "file server",
        "nas": "file server",
        "/var/log/app": "system path",
        f"{LOCAL_DISK}cache": "excluded",
    }
    assert not await world.conditions()


@scenario
async def test_a_directory_beside_a_dumped_volume_is_saved_as_files(world):
    await with_uploads(world)
    await world.back_up(DUMP)
    assert [world.target.points[name][0].is_stream for name in (DATA, NAME)] == [True, False]


@scenario
async def test_a_large_directory_joins_when_it_is_named_and_then_stays(world):
    await with_uploads(world)
    world.target.sizes[NAME] = MAX_UNNAMED_BYTES + 1
    await world.back_up()
    assert world.saved() and await omissions(world) == {UPLOADS: "too large"}
    (issue,) = await world.cluster.issues()
    assert issue.condition == Condition.BACKUP_FAILED and f"include: [{UPLOADS}]" in issue.fix
    await world.run(work="trial")
    for policy in (replace(BY_HAND, include=(UPLOADS,)), BY_HAND):
        await world.change(backup=policy)
        await world.run()
        assert not await omissions(world) and not await world.conditions()
    assert len(world.target.points[NAME]) == 2


@scenario
async def test_after_an_upgrade_a_directory_joins_at_the_next_update(world):
    await with_uploads(world)
    await world.change(backup=BY_HAND)
    await world.cluster.store.update(
        lambda tx: tx.update(CLUSTERS, replace(get_cluster(tx), finalized_revision=tx.revision))
    )
    await world.add_target()
    await world.run()
    assert world.saved() and await omissions(world) == {UPLOADS: "until its next deploy"}
    assert Condition.BACKUP_FAILED in await world.conditions()
    await world.change(backup=replace(BY_HAND, max_pause_s=5.0))
    await world.run()
    assert world.saved(NAME)[0] == -1


@scenario
async def test_a_directory_is_restored_only_by_name_while_its_replica_is_stopped(world):
    await with_uploads(world)
    await world.back_up()
    world.disks.contents[world.home, UPLOADS] = [-2]
    await world.restore()
    assert not (await world.ended()).error and world.disks.contents[world.home, UPLOADS][0] == -2
    await world.restore(f"{UPLOADS}/")
    await world.cluster.wait(1)
    await world.cluster.elect_leader()
    transfer = await world.ended()
    assert not transfer.error and transfer.stopped and world.nodes_of(DATABASE) == [world.home]
    assert [world.disks.contents[world.home, path][0] for path in (UPLOADS, *transfer.kept)] == [-1, -2]


@pytest.mark.parametrize("order", [(DATA, UPLOADS), (UPLOADS, DATA)])
@scenario
async def test_a_lost_replica_waits_until_its_volume_and_its_directory_are_restored(world, order):
    await with_uploads(world)
    await world.back_up()
    await world.lose(world.home)
    lost = [from_proto(data, LostData) for data in (await world.cluster.call_restores(ADMIN, "FindLostData")).lost]
    assert {(data.source, data.has_backups, data.backup) for data in lost} == {(DATA, True, ""), (UPLOADS, False, NAME)}
    await world.restore(order[0], node=world.third)
    assert "still waits for" in (await world.ended()).message and not world.transfer.error
    await world.cluster.wait(60)
    assert not world.nodes_of(DATABASE)
    assert any("volume restore" in issue.fix for issue in await world.cluster.issues())
    await world.restore(order[1])
    assert not (await world.ended()).details
    await world.until(lambda: world.nodes_of(DATABASE) == [world.third])
    assert world.disks.contents[world.third, UPLOADS][0] == -1


@scenario
async def test_each_node_of_a_global_service_has_its_own_backups(world):
    container = world.cluster.service(DATABASE).spec.task.container
    mount = Mount(type=MountType.VOLUME, source="shop_agent", target="/state")
    task = TaskSpec(container=ContainerSpec(image=container.image, mounts=(mount,)))
    spec = ServiceSpec(
        name="shop_agent", labels={STACK_LABEL: "shop"}, mode=ServiceMode(kind=ModeKind.GLOBAL), task=task
    )
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    await world.cluster.wait(15)
    assert (await world.listing())["shop_agent"] is BackupState.NONE
    await world.back_up(name="shop_agent")
    listing = await world.listing()
    assert {listing[f"shop_agent@{node}"] for node in NODE_NAMES} == {BackupState.OK} and "shop_agent" not in listing
    with pytest.raises(SwarmError, match=f"name one of .*shop_agent@{world.other}"):
        await world.restore("shop_agent")
    for node in (world.other, world.third):
        await world.restore(f"shop_agent@{node}")
        transfer, saved = await world.ended(), world.saved(f"shop_agent.at-{node}")
        assert (transfer.error, transfer.node_name, len(transfer.stopped)) == ("", node, 1)
        assert saved and world.disks.contents[node, "shop_agent"][: len(saved)] == saved
    await world.lose(world.other)
    with pytest.raises(SwarmError, match="choose another with --node"):
        await world.restore(f"shop_agent@{world.other}")
