"""The order and the history of deploys, through the manager's API with access control."""

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code
from swarmpy.manager.store.tables import NODES, STACK_DEPLOYS
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.stack_deploy import MAX_DEPLOYS, DeployResult
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.workload.service import SourceRevision
from tests.support.api import expect_error
from tests.support.deployers import in_stack, service_spec
from tests.support.store import put
from tests.support.users import access_api

LABELS = in_stack("shop")


@pytest.fixture
async def swarm():
    async with access_api() as harness:
        await put(harness.store, NODES, Node(id="worker"))
        await harness.admin.services.create(service_spec("shop_web"))
        yield harness


async def begin(client, services=("shop_web",), ticket=None, **fields):
    return await client.deploys.steps.begin("shop", ticket or await client.deploys.steps.ticket(), services, **fields)


async def test_the_later_start_wins_even_if_nothing_was_written_between_the_starts(swarm):
    ann = await swarm.user(Grant(Role.DEPLOYER, ("shop",)), name="ann")
    early = await swarm.admin.deploys.steps.ticket()
    await swarm.clock.advance(0.001)
    late = await ann.deploys.steps.ticket()
    assert early.revision == late.revision
    first = await begin(swarm.admin, ticket=early)
    await begin(ann, ticket=late, source=SourceRevision("3f2a1c9" + "0" * 33), subject="Fix\x1b[31m the cart")
    for call in (swarm.admin.deploys.steps.commit(first, []), begin(swarm.admin, ticket=early)):
        error = await expect_error(call)
        assert error.code is Code.OUT_OF_SEQUENCE
        assert 'token:ann deployed 3f2a1c9 "Fix the cart" at ' in error.message
    assert [one.result for one in await ann.deploys.list("shop")] == [DeployResult.IN_PROGRESS, DeployResult.SUPERSEDED]


async def test_every_write_of_a_superseded_deploy_is_refused(swarm):
    client = swarm.admin
    secret, config = SecretSpec("shop_key", LABELS, b"1"), ConfigSpec("shop_conf", LABELS, b"1")
    await client.secrets.create(secret)
    await client.configs.create(config)
    await client.networks.create(NetworkSpec("shop_net", LABELS))
    web = (await client.services.get("shop_web")).service
    loser = await begin(client)
    await begin(client)
    revision = swarm.store.revision
    with client.deploys.steps.writing(loser):
        for call in (
            client.services.create(service_spec("shop_new")),
            client.services.update(web, web.spec),
            client.services.remove("shop_web"),
            client.secrets.create(replace(secret, name="shop_new")),
            client.secrets.update("shop_key", replace(secret, data=b"2")),
            client.secrets.remove("shop_key"),
            client.configs.create(replace(config, name="shop_new")),
            client.configs.update("shop_conf", replace(config, data=b"2")),
            client.configs.remove("shop_conf"),
            client.networks.create(NetworkSpec("shop_new", LABELS)),
            client.networks.remove("shop_net"),
        ):
            assert "has been stopped: local deployed stack shop" in (await expect_error(call)).message
    assert swarm.store.revision == revision


async def test_deploys_of_different_services_conflict_only_over_a_change_of_shared_data(swarm):
    client, secret = swarm.admin, SecretSpec("shop_key", LABELS, b"1")
    await client.secrets.create(secret)
    early = await begin(client, data=["shop_key"], is_partial=True)
    await begin(client, ["shop_db"], data=["shop_key"], is_partial=True)
    with client.deploys.steps.writing(early):
        await client.secrets.update("shop_key", secret)
        assert (await expect_error(client.secrets.update("shop_key", replace(secret, data=b"2")))).code is (
            Code.OUT_OF_SEQUENCE
        )
        await client.services.scale("shop_web", 3)


async def test_the_history_is_bounded_and_a_forgotten_deploy_still_wins(swarm):
    early = await swarm.admin.deploys.steps.ticket()
    await swarm.clock.advance(1.0)
    await begin(swarm.admin, is_partial=True)
    for _ in range(MAX_DEPLOYS):
        await begin(swarm.admin, ["shop_db"], is_partial=True)
    assert [one.number for one in await swarm.admin.deploys.list("shop")] == list(range(MAX_DEPLOYS + 1, 1, -1))
    assert (await expect_error(begin(swarm.admin, ticket=early, is_partial=True))).code is Code.OUT_OF_SEQUENCE


async def test_a_ticket_from_the_future_is_refused(swarm):
    ticket = await swarm.admin.deploys.steps.ticket()
    error = await expect_error(begin(swarm.admin, ticket=replace(ticket, revision=ticket.revision + 1)))
    assert error.code is Code.INVALID_ARGUMENT


async def test_the_history_is_removed_with_the_stack_which_stops_its_deploy(swarm):
    deploy = await begin(swarm.admin)
    deployer = await swarm.user(Grant(Role.DEPLOYER, ("shop",)))
    await deployer.services.remove("shop_web")
    assert not swarm.store.view().all(STACK_DEPLOYS)
    with swarm.admin.deploys.steps.writing(deploy):
        assert "was removed" in (await expect_error(swarm.admin.services.create(service_spec("shop_db")))).message
    await swarm.admin.deploys.steps.end(await begin(swarm.admin), has_failed=True)
    assert not swarm.store.view().all(STACK_DEPLOYS)


async def test_roles_apply_to_the_history(swarm):
    deploy = await begin(swarm.admin)
    viewer = await swarm.user(Grant(Role.VIEWER, ("shop",)))
    outsider = await swarm.user(Grant(Role.DEPLOYER, ("bank",)))
    assert [one.id for one in await viewer.deploys.list("shop")] == [deploy.id]
    assert await outsider.deploys.list("shop") == []
    for client in (viewer, outsider):
        assert (await expect_error(begin(client, ticket=deploy.ticket))).code is Code.PERMISSION_DENIED
        await expect_error(client.deploys.steps.end(deploy, has_failed=True))
    assert swarm.store.view().get(STACK_DEPLOYS, deploy.id) == deploy
