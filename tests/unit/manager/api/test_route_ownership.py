"""The API's checks of routes against other services, secrets and settings."""

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.allocator.endpoints import EndpointPools, allocate_endpoint
from swarmpy.manager.api.configs_secrets import SECRET, ConfigOrSecretApi
from swarmpy.manager.api.routes import check_new_secret_data, route_warnings
from swarmpy.model.networking.endpoints import AppProtocol, ServicePort, Transport
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.parsing.routes import merge_routes, parse_route
from tests.support.api import api, expect_error, web_spec
from tests.support.clock import FakeClock
from tests.support.cluster import random_source


def routed(name, *routes):
    return replace(web_spec(name), routes=merge_routes((), [parse_route(text) for text in routes]))


@pytest.fixture
async def a():
    async with api() as harness:
        yield harness


@pytest.mark.parametrize(
    ("route", "words"),
    [
        ("a/api:81", "a/api is already routed to service web"),
        ("a:80,tls=off", "the route a/api of service web uses acme"),
        ("www:80", "www is already redirected to a by service web"),
        ("b:80,redirect-from=a", "service web has a route for it"),
    ],
)
async def test_conflicts_are_rejected_on_create_and_update(a, route, words):
    await a.create(routed("web", "a/api:80,redirect-from=www"))
    other = await a.create(routed("other", "a/api/v2:80"))
    other = await a.update(other, routed("other"))
    for call in (a.create(routed("third", route)), a.update(other, routed("other", route))):
        error = await expect_error(call)
        assert (error.code, words in error.message) == (Code.ALREADY_EXISTS, True), error.message


async def test_a_rollback_cannot_take_back_a_route_that_has_a_new_owner(a):
    web = await a.update(await a.create(routed("web", "a:80")), routed("web", "b:80"))
    await a.create(routed("other", "a:80"))
    assert "already routed to service other" in (await expect_error(a.roll_back(web))).message
    await a.remove("other")
    assert (await a.roll_back(web)).spec == routed("web", "a:80")


async def test_the_number_of_routes_in_a_cluster_is_limited(a):
    await a.create(routed("many", *(f"host{number}:80" for number in range(999))))
    web = await a.update(await a.create(routed("web", "a:80")), routed("web", "b:80"))
    assert "at most 1000 routes" in (await expect_error(a.update(web, routed("web", "a:80", "b:80")))).message


async def test_only_a_new_target_port_replaces_tasks(a):
    web = await a.update(await a.create(routed("web", "a:80")), routed("web", "b:80,maintenance", "c:80"))
    assert web.spec_version == 1
    assert allocate_endpoint(web, EndpointPools()).endpoint.ports == (ServicePort(80, app_protocol=AppProtocol.HTTP),)
    assert (await a.update(web, routed("web", "b:81"))).spec_version == 2


async def test_a_routes_secret_must_exist_and_cannot_be_removed(a):
    spec, secrets = (
        routed("web", "a:80,basic-auth=Users"),
        ConfigOrSecretApi(SECRET, a.store, FakeClock(), random_source()),
    )
    assert (await expect_error(a.create(spec))).code is Code.NOT_FOUND
    await secrets.create(SecretSpec("users", data=b"ann:$6$salt$hash\n"), a.new_id())
    await a.create(spec)
    with pytest.raises(SwarmError, match="in use by route a"):
        await secrets.remove("users", a.new_id())
    await a.remove("web")
    assert await secrets.remove("users", a.new_id())


async def test_warnings_for_acme_being_off_and_for_published_ports(a):
    proxy = web_spec("proxy", ports=(PortSpec(target=443, published=443),))
    await a.create(proxy)
    assert not list(route_warnings(a.store.view(), proxy))
    web = await a.create(routed("web", "a:80"))
    acme, port = route_warnings(a.store.view(), web.spec)
    assert ("--acme-email" in acme, "service proxy publishes port 443" in port) == (True, True)
    assert list(route_warnings(a.store.view(), proxy)) == [port]


async def test_a_port_that_routes_use_cannot_be_newly_published(a):
    https = web_spec("proxy", ports=(PortSpec(target=443, published=443),))
    assert "used by routes" in (await expect_error(a.create(replace(https, routes=routed("x", "a:80").routes)))).message
    proxy = await a.create(https)
    await a.create(routed("web", "a:80"))
    await a.update(proxy, replace(https, labels={"still": "editable"}))
    error = await expect_error(a.create(web_spec("other", ports=(PortSpec(target=80, published=80),))))
    assert (error.code, "port 80/tcp is used by routes" in error.message) == (Code.ALREADY_EXISTS, True)
    await a.create(web_spec("quic", ports=(PortSpec(target=443, published=443, transport=Transport.UDP),)))


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"# users\nann:$6$salt$hash\nbob:$apr1$salt$hidden\n", "line 3 is not"),
        (b"ann:hidden", "line 1 is not"),
        (b"\n", "it has no users"),
        (b"ann:$6$salt$hidden\n" * 2000, "it is larger than 32,768 bytes"),
    ],
    ids=["md5", "plain", "empty", "large"],
)
async def test_passwords_that_nodes_cannot_check_are_rejected(a, data, words):
    secrets = ConfigOrSecretApi(SECRET, a.store, FakeClock(), random_source())
    await secrets.create(SecretSpec("bad", data=data), a.new_id())
    message = (await expect_error(a.create(routed("web", "a:80,basic-auth=bad")))).message
    assert (words in message, "htpasswd -nB" in message, "hidden" in message) == (True, True, False)
    await secrets.create(SecretSpec("good", data=b"ann:$2y$05$hash\r\n\r\n"), a.new_id())
    await a.create(routed("web", "a:80,basic-auth=good"))
    with pytest.raises(SwarmError, match=words):
        check_new_secret_data(a.store.view(), "good", data, 0.0)
