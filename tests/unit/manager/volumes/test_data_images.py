"""Claims remember the image that last ran on their data, for a deploy after its service was removed."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import TASKS, VOLUME_CLAIMS
from swarmpy.manager.volumes.data_moves import data_image
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.model.storage.volume_claim import VolumeClaim
from tests.support.store import put
from tests.support.users import access_api, grant, in_stack
from tests.support.volume_swarm import database, three_nodes

OLD, NEW = (f"db:latest@sha256:{letter * 64}" for letter in "ab")


async def test_latest_image_is_found_until_the_volume_is_removed():
    async with three_nodes() as swarm:
        await swarm.deploy(database(image=OLD))
        await swarm.deploy(database(image=NEW))
        (node,) = swarm.nodes()
        await swarm.remove("db")
        view = swarm.store.view()
        assert data_image(view, database(image="db")) == NEW
        assert data_image(view, database(image="db", name="renamed")) == NEW
        assert data_image(view, database(image="db:2")) == ""
        await swarm.report_volumes(node)
        assert data_image(swarm.store.view(), database(image="db")) == ""


async def test_a_stored_claim_without_an_image_gets_that_of_its_running_task():
    async with three_nodes() as swarm:
        await swarm.deploy(database(image=OLD))
        (claim,) = swarm.store.view().all(VOLUME_CLAIMS)
        await put(swarm.store, VOLUME_CLAIMS, replace(claim, image=""))
        await put(swarm.store, TASKS, replace(swarm.newest(), message="changed"))
        await swarm.settle()
        await swarm.remove("db")
        assert data_image(swarm.store.view(), database(image="db")) == OLD


def mounting(name, volume):
    container = ContainerSpec(image="db", mounts=database(volume).task.container.mounts)
    return in_stack("shop", ServiceSpec(name=name, task=TaskSpec(runtime=Runtime.CONTAINER, container=container)))


async def test_deployer_learns_only_of_its_own_stack():
    async with access_api() as api:
        for stack in ("shop", "bank"):
            await put(api.store, VOLUME_CLAIMS, VolumeClaim(stack, f"{stack}_db", 1, f"{stack}_data", "n", image=OLD))
        client = await api.user(grant("deployer", "shop"))
        own, foreign = mounting("db", "shop_data"), mounting("other", "bank_data")
        assert (await client.services.check(own)).data_image == OLD
        assert (await client.services.check(foreign)).data_image == ""
        assert (await api.admin.services.check(foreign)).data_image == OLD
