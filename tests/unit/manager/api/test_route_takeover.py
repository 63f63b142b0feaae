"""A service takes a route from another one of its stack in one transaction."""

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.rpc.convert import to_proto
from tests.support.api import api, expect_error, web_spec

SHOP, ADMIN = (RouteSpec(host=host, port=80, tls=TlsMode.OFF) for host in ("shop.test", "admin.test"))


def in_stack(name, stack, *routes):
    return replace(web_spec(name), labels={STACK_LABEL: stack} if stack else {}, routes=routes)


def create(harness, spec):
    request = pb.CreateServiceRequest(request_id=harness.new_id(), spec=to_proto(spec), take_routes=True)
    return harness.servicer.CreateService(request, None)


async def test_a_route_moves_within_a_stack_in_one_revision_and_replaces_no_task():
    async with api() as harness:
        await harness.create(in_stack("old", "s", SHOP, ADMIN))
        await create(harness, in_stack("new", "s", SHOP))
        new, old = sorted(harness.store.view().all(SERVICES), key=lambda one: one.name)
        assert (old.spec.routes, old.spec_version, old.version) == ((ADMIN,), 1, new.version)


@pytest.mark.parametrize(("holder", "taker"), [("s", "other"), ("", "")])
async def test_a_route_is_not_taken_from_outside_the_stack(holder, taker):
    async with api() as harness:
        await harness.create(in_stack("old", holder, SHOP))
        assert (await expect_error(create(harness, in_stack("new", taker, SHOP)))).code is Code.ALREADY_EXISTS
