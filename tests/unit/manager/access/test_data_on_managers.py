"""The constraint that keeps a deployer's tasks off managers never parts one from its data."""

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.api.data_overrides import acknowledge_data
from swarmpy.manager.api.dry_run import dry_run
from swarmpy.manager.api.nodes import NodesApi
from swarmpy.manager.store.tables import NODES, VOLUME_CLAIMS
from swarmpy.model.access.users import Role
from swarmpy.model.allowlist.stack_access import WORKERS_ONLY
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.spec.service_spec import Mount, Placement
from swarmpy.model.states import Availability, MountType, NodeRole
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from swarmpy.model.storage.volume_claim import VolumeClaim, claim_id
from swarmpy.rpc.convert import to_proto
from tests.support.api import expect_error
from tests.support.clock import FakeClock
from tests.support.deployers import acting, service_spec, two_stacks
from tests.support.store import put


def database(volume="shop_d", **fields):
    return service_spec(mounts=(Mount(MountType.VOLUME, volume, "/d"),), **fields)


async def write_data(apis, node, **fields):
    names = {"service": "shop_web", "slot": 1, "node_id": node, "source": "shop_d"}
    await put(apis.store, VOLUME_CLAIMS, VolumeClaim(id=claim_id(**names), node_name=node, **names, **fields))


async def assert_refused(call):
    message = (await expect_error(call)).message
    assert "volume shop_d on node manager" in message and "`--allow managers`" in message


async def test_an_update_is_refused_and_so_is_its_dry_run():
    async with two_stacks() as apis:
        before = await apis.create(database())
        await write_data(apis, "manager")
        with acting():
            await assert_refused(apis.update(database(image="web:2")))
            check = dry_run(apis.store.view(), pb.CheckSpecRequest(service=to_proto(database(image="web:2"))))
        assert "--allow managers" in check.refusals[0].message and apis.service() == before
        with acting("managers"):
            assert (await apis.update(database(image="web:2"))).spec.task.placement.constraints == ()


async def test_a_new_service_is_refused_if_a_removed_one_left_its_data_on_a_manager():
    async with two_stacks() as apis:
        await write_data(apis, "manager")
        with acting():
            await assert_refused(apis.create(database()))


@pytest.mark.parametrize(("node", "constraints"), [("worker", ()), ("manager", (WORKERS_ONLY,))])
async def test_data_on_a_worker_or_the_users_own_constraint_is_accepted(node, constraints):
    async with two_stacks() as apis:
        await apis.create(database())
        await write_data(apis, node)
        with acting():
            updated = await apis.update(database(image="web:2", placement=Placement(constraints=constraints)))
        assert updated.spec.task.placement.constraints == (WORKERS_ONLY,)


async def test_a_rollback_to_a_volume_on_a_manager_is_refused():
    async with two_stacks() as apis:
        await apis.create(database())
        await write_data(apis, "manager")
        with acting():
            await apis.update(database("shop_new"))
            await assert_refused(apis.roll_back())


async def test_a_worker_with_a_deployers_data_is_promoted_only_once_it_is_drained():
    async with two_stacks() as apis:
        with acting():
            await apis.create(database())
        await write_data(apis, "worker")
        nodes, node = NodesApi(apis.guarded, FakeClock(), lambda *_: None), apis.store.view().get(NODES, "worker")
        promoted = replace(node.spec, role=NodeRole.MANAGER)
        assert "`--allow managers`" in (await expect_error(nodes.update(node.id, node.version, promoted, ""))).message
        node = await nodes.update(node.id, node.version, replace(node.spec, availability=Availability.DRAIN), "")
        await nodes.update(node.id, node.version, replace(node.spec, role=NodeRole.MANAGER), "")


async def test_an_operator_of_the_stack_can_acknowledge_data():
    async with two_stacks(check_roles) as apis:
        await apis.create(database())
        await write_data(apis, "worker", left_at=1.0)
        with acting(role=Role.OPERATOR, stack="bank"):
            await expect_error(apis.guarded.update(partial(acknowledge_data, "shop_web", {})))
        with acting(role=Role.OPERATOR):
            assert await apis.guarded.update(partial(acknowledge_data, "shop_web", {}))


async def test_an_operator_of_the_stack_can_acknowledge_unsaved_files():
    reports = {"worker": StatsReport(unsaved_files=(UnsavedFiles("shop_web", "t", ("/a.db",)),))}
    async with two_stacks(check_roles) as apis:
        await apis.create(database())
        with acting(role=Role.OPERATOR, stack="bank"):
            await expect_error(apis.guarded.update(partial(acknowledge_data, "shop_web", reports)))
        with acting(role=Role.OPERATOR):
            assert await apis.guarded.update(partial(acknowledge_data, "shop_web", reports)) == ["/a.db"]
