"""The managers' part of route options: checks, rollbacks, what viewers see, and what nodes get."""

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.manager.access.redaction import redact
from swarmpy.manager.api.configs_secrets import CONFIG, ConfigOrSecretApi
from swarmpy.manager.api.route_options import check_new_page_data, option_conflicts
from swarmpy.manager.certificates.status import route_statuses
from swarmpy.manager.dispatcher.edge import EdgeSet
from swarmpy.manager.policy.probation import entry_point_requests, first_request
from swarmpy.manager.policy.route_tasks import with_ready_tasks
from swarmpy.model import features
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.networking.route_options import IDENTITY_HEADERS
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.validate import validate_service
from swarmpy.parsing.routes import format_options, merge_routes, parse_route
from swarmpy.rpc.convert import to_proto
from tests.support.api import api, expect_error, web_spec
from tests.support.clock import FakeClock
from tests.support.cluster import random_source


def routed(name, *routes):
    return replace(web_spec(name), routes=merge_routes((), [parse_route(text) for text in routes]))


@pytest.fixture
async def a():
    async with api() as harness:
        yield harness


async def test_an_auth_service_must_exist_and_expose_the_port(a):
    await a.create(routed("login", "login:4180", "secure:443,scheme=https"))
    web = await a.create(routed("web", "a:80"))
    for auth, words in (("logn:4180", "logn not found"), ("login:9", "`expose: [9]`"), ("login:443", "plain HTTP")):
        route = f"b:80,forward-auth={auth}"
        for call in (a.create(routed("tool", route)), a.update(web, routed("web", route))):
            assert words in (await expect_error(call)).message
    assert (await a.update(web, routed("web", "a:80,forward-auth=login:4180"))).spec_version == 1


async def test_a_deploy_may_name_what_it_has_yet_to_create(a):
    spec = routed("shop_web", "a:80,forward-auth=shop_login:80,error-page=shop_page", "b:80,forward-auth=login:80")
    spec = replace(spec, labels={STACK_LABEL: "shop"})
    assert [problem.path for problem in option_conflicts(a.store.view(), spec, None, in_deploy=True)] == ["routes[1]"]
    assert len(list(option_conflicts(a.store.view(), spec, None, in_deploy=False))) == 3


async def test_a_route_outlives_its_auth_service_closed(a):
    login = await a.create(routed("login", "login:80"))
    web = await a.create(routed("web", "a:80,forward-auth=login:80"))
    edge = EdgeSet()

    def auth_service_id():
        edge.refresh(a.store.view())
        (route,) = (route for route in edge.update_since(a.store.view(), 0).routes if route.spec.host == "a")
        assert route.spec.forward_auth.service == "login"
        return route.auth_service_id

    assert auth_service_id() == login.id
    await a.remove("login")
    assert auth_service_id() == ""
    (status,) = with_ready_tasks(a.store.view(), route_statuses(a.store.view(), 0.0))
    assert "login does not exist" in status.auth_problem
    await a.update(web, routed("web", "a:80,forward-auth=login:80,compress"))  # other changes stay possible


async def test_a_rollback_keeps_forward_auth_and_undoes_other_options(a):
    await a.create(routed("login", "login:80"))
    web = await a.create(routed("web", "a:80"))
    web = await a.update(web, routed("web", "a:80,forward-auth=login:80,auth-header=User,rate-limit=1/h,compress"))
    (route,) = (await a.roll_back(web)).spec.routes
    assert format_options(route) == ["forward-auth=login:80", "auth-header=User"]


@pytest.mark.parametrize(
    ("earlier", "present", "expected"),
    [
        (",auth-header=User", "", ("User",)),
        (",auth-header=User", ",auth-header=user,auth-header=Role", ("User", "Role")),
        (",auth-header=User", ",auth-header=Role", ("User", "Role")),
        ("", ",auth-header=Role", (*IDENTITY_HEADERS, "Role")),
    ],
)
def test_a_rollback_keeps_the_identity_headers_that_either_version_trusts(earlier, present, expected):
    specs = (routed("web", f"a:80,forward-auth=login:80{headers}") for headers in (present, earlier))
    assert keep_restrictions(*specs).routes[0].auth_headers == expected


def test_a_path_that_a_rollback_keeps_restricted_has_only_its_own_redirects():
    earlier = routed("web", "a:80,redirect=/old /new,redirect=/admin/old /admin/new")
    restored = keep_restrictions(routed("web", "a:80", "a/admin:80,forward-auth=login:80"), earlier)
    assert format_options(restored.routes[1]) == ["redirect=/admin/old /admin/new", "forward-auth=login:80"]
    assert not validate_service(restored)


async def test_a_client_that_would_drop_the_options_cannot_update_the_service(a):
    async def update(client_level):
        spec = to_proto(routed("web", "web:80,hsts"))
        fields = {"service_id": web.id, "version": web.version, "spec": spec, "client_level": client_level}
        await a.servicer.UpdateService(pb.UpdateServiceRequest(request_id=a.new_id(), **fields), None)

    await a.create(routed("login", "login:80"))
    web = await a.create(routed("web", "web:80,forward-auth=login:80"))
    assert "client is too old" in (await expect_error(update(features.LAST_LEVEL - 1))).message
    await update(features.LAST_LEVEL)


async def test_a_page_must_exist_fit_and_stay(a):
    configs = ConfigOrSecretApi(CONFIG, a.store, FakeClock(), random_source())
    for name, data in {"large": b"x" * 10241, "latin": b"Zur\xfcck", "page": b"<h1>Sorry</h1>"}.items():
        await configs.create(ConfigSpec(name, data=data), a.new_id())
    for name, words in {"none": "not found", "large": "at most 10,240 bytes", "latin": "UTF-8"}.items():
        assert words in (await expect_error(a.create(routed("web", f"a:80,maintenance-page={name}")))).message
    await a.create(routed("web", "a:80,error-page=Page"))
    edge = EdgeSet()
    edge.refresh(a.store.view())
    assert edge.update_since(a.store.view(), 0).routes[0].error_page == b"<h1>Sorry</h1>"
    with pytest.raises(SwarmError, match="in use by route a"):
        await configs.remove("page", a.new_id())
    with pytest.raises(SwarmError, match="is the page of route a"):
        check_new_page_data(a.store.view(), "page", b"x" * 10241)
    check_new_page_data(a.store.view(), "large", b"x" * 10241)


async def test_the_number_of_compressed_routes_is_limited(a):
    await a.create(routed("many", *(f"host{number}:80,compress" for number in range(256))))
    assert "at most 256 routes" in (await expect_error(a.create(routed("web", "a:80,compress")))).message


async def test_viewers_do_not_see_the_values_of_request_headers(a):
    web = await a.create(routed("web", "a:80,request-header=X-Key:s3cret"))
    for route in (redact(web).spec.routes[0], route_statuses(a.store.view(), 0.0)[0].spec):
        assert route.request_headers == ("X-Key=<hidden>",)


def test_a_request_that_no_task_would_get_does_not_test_a_version():
    spec = routed("web", "a:80,redirect=/ /app", "b:80,forward-auth=login:80", "c:80,redirect=/old /new")
    assert first_request(spec).host == "b"
    assert [name for name, test in entry_point_requests(spec).items() if test.is_http] == ["route c"]
