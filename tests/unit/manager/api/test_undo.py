"""Rollbacks keep the live settings that other commands changed, and the restrictions of routes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.access.roles import check_roles
from swarmpy.model.access.users import Role
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import RegistryAuth, UpdateStatus
from tests.support import deployers
from tests.support.api import expect_error
from tests.support.history import cluster, spec

SHOP = RouteSpec("shop.example", 8000, tls=TlsMode.INTERNAL)
OFFICE = replace(SHOP, allow=("192.0.2.0/24",))
WWW = replace(SHOP, host="www.example")
UPDATING = UpdateStatus(state=UpdateState.UPDATING)


def routed(image, *routes, **fields):
    return replace(spec(image, **fields), routes=routes)


def roll_back(c):
    return c.call("UpdateService", service_id=c.get().id, version=c.get().version, rollback=True)


async def test_rollback_to_a_version_keeps_routes_and_ports_that_other_commands_changed():
    async with cluster() as c:
        await c.apply(routed("app:1", SHOP, port=8080), routed("app:2", SHOP, port=8080))
        await c.apply(routed("app:2", OFFICE, WWW, port=8080), routed("app:2", OFFICE, WWW))
        await c.apply(routed("app:3", OFFICE, WWW))
        response = await c.roll_back(1)
        assert c.get().spec == routed("app:1", OFFICE, WWW)
        assert not response.warnings


async def test_rollback_to_a_version_restores_what_changed_together_with_the_image():
    async with cluster() as c:
        await c.apply(routed("app:1", OFFICE), routed("app:2", replace(SHOP, port=9000)))
        await c.apply(routed("app:2", replace(SHOP, port=9000), replace(WWW, port=9000)))
        await c.roll_back(1)
        assert c.get().spec == routed("app:1", OFFICE, WWW)


async def test_rollback_to_a_version_keeps_a_route_whose_port_took_a_version_of_its_own():
    async with cluster() as c:
        await c.apply(routed("app:1"), routed("app:1", SHOP), routed("app:2", SHOP))
        await c.roll_back(1)
        assert c.get().spec == routed("app:1", SHOP)


async def test_rollback_during_an_update_keeps_a_later_route_change():
    async with cluster() as c:
        await c.apply(routed("app:1", SHOP))
        await c.apply(routed("app:2", SHOP), routed("app:2", SHOP, WWW, port=8080), status=UPDATING)
        await roll_back(c)
        assert c.get().spec == routed("app:1", SHOP, WWW, port=8080)


async def test_rollback_keeps_a_restriction_that_came_with_the_image_and_says_so():
    async with cluster() as c:
        await c.apply(routed("app:1", SHOP, port=8080), routed("app:2", OFFICE))
        response = await roll_back(c)
        assert c.get().spec == routed("app:1", OFFICE, port=8080)
        assert [warning.partition(":")[0] for warning in response.warnings] == [
            "route shop.example kept its restrictions",
            "port 8080/tcp is published again",
        ]


async def test_rollback_that_would_only_lift_a_restriction_fails():
    async with cluster() as c:
        await c.apply(routed("app:1", SHOP), routed("app:1", OFFICE))
        assert "only in restrictions of its routes" in (await expect_error(roll_back(c))).message
        assert c.get().spec.routes == (OFFICE,)


async def test_repeated_deploy_with_credentials_keeps_the_way_back():
    async with cluster() as c:
        for number, image in enumerate(("app:1", "app:2", "app:2")):
            auth = RegistryAuth("registry.example", "ci", f"password{number}")
            await c.apply(spec(f"registry.example/{image}"), deploy_id=str(number), auth=auth)
        await roll_back(c)
        assert c.get().spec == spec("registry.example/app:1")


async def test_stack_rollback_keeps_a_later_route_change_without_force():
    async with cluster() as c:
        await c.apply(routed("app:1", SHOP), deploy_id="a")
        await c.apply(routed("app:2", SHOP), deploy_id="b")
        await c.apply(routed("app:2", OFFICE, WWW))
        assert await c.undo() == {"web": ""}
        assert c.get().spec == routed("app:1", OFFICE, WWW)


@pytest.mark.parametrize("last", [{"routes": (OFFICE,), "image": "web:3"}, {"routes": (SHOP, WWW), "image": "web:2"}])
async def test_operator_may_roll_back(last):
    async with deployers.two_stacks(check_roles) as apis:
        await apis.create(deployers.service_spec(routes=(SHOP,)))
        second = deployers.service_spec(routes=(SHOP,), image="web:2")
        await apis.services.update(apis.service().id, apis.service().version, second, "", deploy_id="a")
        await apis.update(deployers.service_spec(**last))
        with deployers.acting(role=Role.OPERATOR):
            restored = await apis.roll_back()
        assert restored.spec.routes == last["routes"]
        assert restored.spec.task.container.image == "web:1"
