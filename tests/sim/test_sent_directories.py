"""Writable project directories and files in placement, failures, moves and backups, on the simulated cluster."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import BACKUPS, VOLUME_CLAIMS
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, READ_ONLY_ARCHIVE, WRITABLE_ARCHIVE
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, Placement, ServiceMode, UpdateConfig
from swarmpy.model.states import UpdateOrder, VolumeAffinity
from swarmpy.model.storage.sent_directories import ROOT_LABEL, SentDirectory
from swarmpy.rpc.convert import to_proto
from swarmpy.util.archive.file_tree import pack_tree
from tests.sim import test_companions
from tests.sim.production import model as shop
from tests.sim.production.model import ADMIN, DATABASE, STACK
from tests.sim.test_transfers import scenario as transfer_scenario
from tests.support.sent_volume import tree_entries

PHP, NGINX = "shop_php", "shop_nginx"
SITE = SentDirectory("/www", "./site", "./site").volume(STACK)


class World(test_companions.World):
    async def deploy(self, name=PHP, path="./site", *, affinity=None, is_file=False, **changes) -> None:
        """Start a service with a sent directory. Only PHP writes to it."""
        labels = {STACK_LABEL: STACK, ARCHIVE_LABEL: path} | ({} if name == PHP else {ROOT_LABEL: "./site"})
        data = pack_tree(tree_entries({"" if is_file else "page": "1"}), 1000)["1"]
        await self.cluster.call(ADMIN, "CreateSecret", spec=to_proto(SecretSpec(f"{name}.1", labels, data)))
        mode = WRITABLE_ARCHIVE if name == PHP else READ_ONLY_ARCHIVE
        spec, part = shop.initial_spec(DATABASE), FileReference(f"{name}.1", "/www", mode=mode, archive_part=1)
        container = replace(spec.task.container, mounts=(), args=(name,), secrets=(part,))
        placement = Placement(volume_affinity=affinity) if affinity else Placement()
        await self.create(spec, name, task=replace(spec.task, container=container, placement=placement), **changes)

    async def upload(self, node: str, path="/site/public/photo.jpg") -> None:
        self.cluster.workers[node].ensure_volume(SITE, written=(path,), is_empty=False)
        await self.cluster.wait(5)

    async def restart(self, name=PHP) -> None:
        await self.update(name, force_update=self.cluster.service(name).spec.task.force_update + 1)
        await self.cluster.wait(60)

    def is_held(self, name: str) -> bool:
        return [mount.source for mount in self.cluster.service(name).effective_spec.task.container.mounts] == [SITE]


scenario = partial(transfer_scenario, world_type=World)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_a_directory_holds_its_replica_from_the_first_deploy_without_an_issue(world):
    async with world.only(world.other):
        await world.deploy()
    await world.upload(world.other)
    assert world.is_held(PHP) and not {Condition.FAILOVER_LOST, Condition.DATA_SPLIT} & set(await world.conditions())
    await world.lose(world.other)
    await world.cluster.wait(120)
    assert not world.nodes_of(PHP)


@scenario
async def test_the_first_change_of_a_single_file_holds_its_replica_without_restarting_it(world):
    async with world.only(world.other):
        await world.deploy(is_file=True)
    tasks = [process.id for process in world.cluster.serving(PHP)]
    await world.upload(world.other, "/site")
    assert [process.id for process in world.cluster.serving(PHP)] == tasks
    assert [claim.node_name for claim in world.cluster.store.view().find(VOLUME_CLAIMS, "volume", SITE)] == [
        world.other
    ]
    assert Condition.FAILOVER_LOST in await world.conditions()
    await world.cluster.stop_leader()
    await world.cluster.elect_leader()
    await world.lose(world.other)
    await world.cluster.wait(120)
    assert not world.nodes_of(PHP)


@pytest.mark.parametrize("options", [{"is_file": True}, {"affinity": VolumeAffinity.NONE}], ids=["file", "opted-out"])
@scenario
async def test_a_replica_fails_over_with_an_unchanged_file_or_with_the_opt_out(world, options):
    async with world.only(world.other):
        await world.deploy(**options)
    world.model.excused.add(SITE)
    await world.lose(world.other)
    await world.until(lambda: world.nodes_of(PHP) not in ([], [world.other]))


@scenario
async def test_a_reader_joins_the_writer_and_moves_with_it(world):
    async with world.only(world.other):
        await world.deploy()
    await world.deploy(NGINX, "./site/public")
    assert world.places(PHP, NGINX) == {world.other}
    await world.move(SITE, to_node=world.third)
    assert not (await world.ended()).error
    await world.cluster.wait(30)
    assert world.places(PHP, NGINX) == {world.third}


@scenario
async def test_replicas_share_one_directory(world):
    await world.deploy(mode=ServiceMode(replicas=2))
    await world.change(PHP, mode=ServiceMode(replicas=3))
    await world.until(lambda: len(world.nodes_of(PHP)) == 3)
    assert len(world.places(PHP)) == 1


@scenario
async def test_spread_replicas_keep_their_nodes_and_get_one_issue_when_a_single_file_is_changed(world):
    await world.deploy(is_file=True, mode=ServiceMode(replicas=3), update=UpdateConfig(order=UpdateOrder.START_FIRST))
    nodes = {process.slot: process.node for process in world.cluster.serving(PHP)}
    await world.upload(nodes[1], "/site")
    await world.restart()
    assert {process.slot: process.node for process in world.cluster.serving(PHP)} == nodes
    assert len(set(nodes.values())) == 3 and all(SITE in violation for violation in world.model.violations)
    world.model.violations.clear()  # the model expects one copy of each volume
    assert {Condition.FAILOVER_LOST, Condition.DATA_SPLIT} & set(await world.conditions()) == {Condition.DATA_SPLIT}


@scenario
async def test_the_directory_is_backed_up(world):
    async with world.only(world.other):
        await world.deploy()
    await world.back_up(name=PHP)
    assert world.cluster.store.view().get(BACKUPS, SITE).latest
