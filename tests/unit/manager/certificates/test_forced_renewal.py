"""`route renew`: who may request a renewal, and when the client reports success."""

from __future__ import annotations

import asyncio
import itertools
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import edge_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.routes import Routes
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.audit.records import changed_targets
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.api.routes_servicer import RoutesServicer
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.networking.route_status import CertificateStatus, EdgeNodeStatus, RouteListing, RouteStatus
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import pack
from tests.support.certificates import set_routes, set_settings
from tests.support.clock import FakeClock, settle
from tests.support.store import put, running_store
from tests.support.users import grant, in_stack

ROUTE = RouteSpec(host="a.test", port=80, tls=TlsMode.INTERNAL, redirect_from=("www.a.test",))
NODE = EdgeNodeStatus("n1", "node1", is_connected=True, is_current=True)
OLD = CertificateStatus("a.test", "valid", renewals_completed=1)
NEW = replace(OLD, renewals_completed=2)


class Api:
    def __init__(self, store):
        self.store, self.audited, self._numbers = store, [], itertools.count()
        guarded = GuardedStore(
            store, (check_roles,), (lambda _, __, changes: self.audited.extend(changed_targets(changes)),)
        )
        self._servicer = RoutesServicer(guarded, FakeClock(), None)

    async def renew(self, host, request_id=""):
        request = pb.ForceRenewalRequest(request_id=request_id or str(next(self._numbers)), host=host)
        try:
            return (await self._servicer.ForceRenewal(request, None)).number
        except SwarmError as error:
            return error


@pytest.fixture
async def api():
    async with running_store() as store:
        await set_settings(store, EdgeSpec())
        yield Api(store)


async def test_requests_are_numbered_audited_and_idempotent(api):
    await set_routes(api.store, ROUTE)
    assert [await api.renew("www.a.test", request_id) for request_id in "aab"] == [1, 1, 2]
    assert [target.name for target in api.audited] == ["www.a.test"] * 2


@pytest.mark.parametrize(
    ("route", "words"),
    [
        (replace(ROUTE, host="b.test"), "no route has the host"),
        (replace(ROUTE, tls=TlsMode.OFF), "tls=off"),
        (replace(ROUTE, tls=TlsMode.ACME), "ACME is off"),
        (replace(ROUTE, tls=TlsMode.SECRET, tls_secret="own"), "swarmpy secret update own"),
    ],
)
async def test_only_certificates_that_the_swarm_issues_are_renewed(api, route, words):
    await set_routes(api.store, route)
    assert words in (await api.renew("a.test")).message


@pytest.mark.parametrize(
    ("grants", "outcome"),
    [
        ((grant("deployer", "shop"),), 1),
        ((grant("deployer", "blog"), grant("operator", "shop")), Code.PERMISSION_DENIED),
        ((grant("deployer", "blog"),), Code.NOT_FOUND),
    ],
)
async def test_a_renewal_needs_a_deployer_of_the_routes_stack(api, grants, outcome):
    await put(api.store, SERVICES, Service(id="s", spec=in_stack("shop", ServiceSpec(name="web", routes=(ROUTE,)))))
    with acting_as(Principal("anna", grants)):
        result = await api.renew("a.test")
    assert getattr(result, "code", result) == outcome


@pytest.mark.parametrize(
    ("certificate", "nodes", "error"),
    [
        (NEW, (NODE, EdgeNodeStatus("n2", "away")), None),
        (replace(OLD, problem="earlier"), (NODE,), "has no new certificate yet"),
        (replace(OLD, problem="refused", fix="open it", retry_at=1.0), (NODE,), "not renewed.*refused; open it"),
        (NEW, (replace(NODE, is_current=False),), "do not serve it yet: node1"),
        (NEW, (), "no running node"),
        (replace(NEW, host="b.test"), (NODE,), "was removed"),
    ],
)
async def test_the_client_succeeds_only_when_the_new_certificate_is_served(certificate, nodes, error):
    async def request(_request, timeout):
        return pb.ForceRenewalResponse(number=2)

    async def list_routes(_request, timeout):
        listing = RouteListing((RouteStatus("s", "web", ROUTE, 1, (certificate,)),), nodes)
        return pb.ListRoutesResponse(listing=pack(listing))

    clock = FakeClock()
    routes = Routes(SimpleNamespace(ForceRenewal=request, ListRoutes=list_routes), Caller(settle, clock=clock))
    renewal = asyncio.create_task(routes.renew("a.test", wait_s=1))
    while not renewal.done():
        await clock.advance(1)
    if error is None:
        assert await renewal == NEW
    else:
        with pytest.raises(SwarmError, match=error):
            await renewal
