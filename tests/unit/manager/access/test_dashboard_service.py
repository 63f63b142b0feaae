"""The protection of the shared dashboard's service and host name."""

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.workload.dashboard import SERVICE_LABEL, SERVICE_NAME
from swarmpy.model.workload.route_claims import claims_of_others, without_conflicting_routes
from tests.support.api import expect_error
from tests.support.users import grant, in_stack

HOST = "swarm.acme.test"
TASK = TaskSpec(container=ContainerSpec(image="web:1"))
DASHBOARD = ServiceSpec(name=SERVICE_NAME, labels={SERVICE_LABEL: "true"}, task=TASK, routes=(RouteSpec(HOST, 80),))
ON_A_PATH = in_stack("shop", ServiceSpec(name="web", task=TASK, routes=(RouteSpec(HOST, 80, path="/login"),)))


@pytest.mark.parametrize("stack", ["shop", "*"])
async def test_no_service_can_take_a_path_of_the_dashboards_host(api, stack):
    await api.admin.services.create(DASHBOARD)
    deployer = await api.user(grant("deployer", stack, allow=["host=*.acme.test"]))
    assert (await expect_error(deployer.services.create(ON_A_PATH))).code is Code.ALREADY_EXISTS
    assert without_conflicting_routes(ON_A_PATH, claims_of_others(api.store.view().all(SERVICES), "")).routes == ()
    await deployer.services.create(replace(ON_A_PATH, routes=(RouteSpec("shop.acme.test", 80),)))


async def test_the_dashboard_is_not_published_on_a_host_in_use(api):
    await api.admin.services.create(ON_A_PATH)
    assert "shared with service shop_web" in (await expect_error(api.admin.services.create(DASHBOARD))).message
    assert without_conflicting_routes(DASHBOARD, claims_of_others(api.store.view().all(SERVICES), "")).routes == ()


async def test_only_admins_can_change_the_dashboards_service(api):
    services = (await api.user(grant("deployer", "*", allow=["host=*"]))).services
    assert (await expect_error(services.create(DASHBOARD))).code is Code.PERMISSION_DENIED
    await api.admin.services.create(DASHBOARD)
    for call in (
        services.modify(SERVICE_NAME, lambda spec: replace(spec, labels={})),
        services.scale(SERVICE_NAME, 0),
        services.remove(SERVICE_NAME),
    ):
        assert "needs the admin role" in (await expect_error(call)).message
