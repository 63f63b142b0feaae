"""Restrictions hold beside published ports, and through merged files, updates and rollbacks."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.open_ports import open_port_issues
from swarmpy.manager.alerts.server_errors import served_addresses
from swarmpy.manager.policy.probation import entry_point_requests
from swarmpy.manager.policy.route_handovers import served_routes
from swarmpy.manager.store.tables import CLUSTERS, SERVICES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.parsing.routes import format_options
from tests.support.store import put

OPEN, LOGIN = "a.example:80,tls=internal", "a.example:80,tls=internal,forward-auth=web:80"


def web(port="", route=LOGIN, image="web"):
    return f"{{image: {image}, ports: [{port}], x-swarmpy: {{routes: ['{route}']}}}}"


async def deploy(project, body, status=0, others=""):
    project.write(f"services: {{web: {body}, {others}}}")
    done = await project.deploy(status=status)
    return done.out + done.err


def ports(project):
    return {port.published: port.allow for port in project.specs["shop_web"].endpoint.ports if port.publish}


def issues(project):
    return list(open_port_issues(Observations(project.api.store.view(), 0.0)))


async def deploy_before_finalization(project, body):
    store = project.api.store
    await put(store, CLUSTERS, replace(get_cluster(store.view()), feature_level=features.LAST_LEVEL))
    await deploy(project, body)
    assert not issues(project)
    await put(store, CLUSTERS, replace(get_cluster(store.view()), feature_level=features.LEVEL))


@pytest.mark.parametrize(
    "port",
    ["'8080:80'", "'80'", "'203.0.113.1:8080:80'", "'0.0.0.0:8080:80/http'", "{target: 80, published: 81, mode: host}"],
)
async def test_an_open_twin_is_refused_before_any_change_with_an_edit_that_works(project, port):
    await deploy(project, web(port, OPEN))
    before = project.specs
    output = await deploy(project, web(port), status=1, others="api: {image: api}")
    assert "services.web.ports[0]" in output and "bypass the restricted route a.example" in output
    assert project.specs == before
    await deploy(project, web(output.partition("in `ports` as `")[2].partition("`")[0]))
    (old,), (new,) = (specs["shop_web"].endpoint.ports for specs in (before, project.specs))
    assert (new, issues(project)) == (replace(old, allow=("private",)), [])


@pytest.mark.parametrize(
    "port", ["'127.0.0.1:8080:80'", "'10.0.0.5:8080:80'", "'8080:80,allow=any'", "'8080:81'", "'8080:80/udp'"]
)
async def test_other_ports_are_accepted(project, port):
    await deploy(project, web(port))
    assert (list(ports(project)), issues(project)) == ([8080], [])


async def test_flags_cannot_make_an_open_twin(project):
    await deploy(project, web(route=f"{OPEN},allow=198.51.100.0/24"))
    done = await project.run("service update -d --publish-add 8080:80 shop_web", status=1)
    edit = done.err.partition("publish it as `")[2].partition("`")[0]
    await project.run(f"service update -d --publish-add {edit} shop_web")
    assert ports(project) == {8080: ("private",)}


async def test_an_existing_twin_stays_with_an_alert_and_blocks_no_other_change(project):
    await deploy_before_finalization(project, web("'8080:80'"))
    await deploy(project, web("'8080:80'", image="web:2"))
    await project.run("service rollback -d shop_web")
    assert ports(project) == {8080: ()}
    (issue,) = issues(project)
    assert (issue.condition, "route a.example on port 8080" in issue.summary) == ("route_bypassed", True)
    assert "port 8081 would let" in await deploy(project, web("'8080:80', '8081:80'"), status=1)
    await deploy(project, web(issue.fix.partition("in `ports` as `")[2].partition("`")[0]))
    assert not issues(project)


@pytest.mark.parametrize("command", ["service rollback -d shop_web", "stack rollback -d shop"])
@pytest.mark.parametrize(
    ("port", "expected"),
    [
        ("", {}),
        ("'127.0.0.1:8080:80'", {}),
        ("'8080:80,allow=any'", {8080: ("any",)}),
        ("'9090:80,allow=private'", {8080: ("private",)}),
    ],
)
async def test_a_rollback_keeps_the_login_and_makes_no_twin(project, command, port, expected):
    await deploy(project, web("'8080:80'", OPEN))
    await deploy(project, web(port, image="web:2"))
    done = await project.run(command)
    spec = project.specs["shop_web"]
    assert (spec.task.container.image, spec.routes[0].is_restricted, ports(project)) == ("web:latest", True, expected)
    assert ("port 8080/tcp is not published" in done.out + done.err) == (not expected)


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_rollback_makes_no_twin_of_a_route_that_it_takes_back(project, is_removed):
    await deploy(project, web("'8080:80'", OPEN))
    rest = "" if is_removed else "web: {image: 'web:2', ports: ['8080:80']}"
    project.write(f"services: {{front: {web(route=f'{OPEN},allow=10.0.0.0/8')}, {rest}}}")
    await project.deploy("--prune shop")
    done = await project.run("stack rollback -d shop")
    assert "port 8080/tcp is not published" in done.out + done.err
    assert (project.specs["shop_web"].routes[0].allow, ports(project)) == (("10.0.0.0/8",), {})


async def test_the_rollback_of_one_service_says_that_a_route_which_it_takes_back_closes_its_port(project):
    await deploy(project, web("'8080:80'", OPEN))
    await deploy(project, "{image: 'web:2'}", others=f"front: {web(route=f'{OPEN},allow=10.0.0.0/8')}")
    done = await project.run("service rollback -d shop_web")
    assert ports(project) == {}
    assert "port 8080/tcp is not published" in done.err and "is published again" not in done.err


@pytest.mark.parametrize("name", ["web", "renamed"])
async def test_a_deploy_says_that_it_removes_a_ports_list(project, name):
    await deploy(project, web("'8080:81,allow=private'"))
    project.write(f"services: {{{name}: {{image: web, ports: ['8080:81']}}}}")
    assert "`x-allow` from port 8080 of shop_web" in (await project.deploy("--prune shop")).err


@pytest.mark.parametrize(
    ("port", "expected"),
    [("9090:81", {9090: ("private",)}), ("8080:82", {8080: ("private",)}), ("9090:82", {9090: ()})],
)
async def test_a_port_that_flags_remove_and_add_in_one_update_keeps_its_list(project, port, expected):
    await deploy(project, web("'8080:81,allow=private'"))
    await project.run(f"service update -d --publish-rm 81 --publish-add {port} shop_web")
    assert ports(project) == expected


async def deploy_merged(project, way, base, later):
    project.write(f"services: {{web: {{image: web, {base}}}}}", "base.yaml")
    extends = "extends: {file: base.yaml, service: web}, " * (way == "extends")
    project.write(f"services: {{web: {{{extends}{later}}}}}", "later.yaml")
    project.write("include: [{path: [base.yaml, later.yaml]}]")
    files = {"override": "-c base.yaml -c later.yaml", "extends": "-c later.yaml", "include": ""}[way]
    await project.deploy(f"{files} shop")
    deployed = project.specs
    project.write((await project.run(f"stack config {files}")).out, "printed.yaml")
    await project.deploy("-c printed.yaml shop")
    assert project.specs == deployed


PRIVATE = ("private",)
LONG_PORT = "{target: 80, published: 8080, x-allow: [private]}"


@pytest.mark.parametrize(
    ("way", "base", "later", "expected"),
    [
        *((way, LONG_PORT, "['8080:81']", {8080: PRIVATE}) for way in ("override", "extends", "include")),
        ("override", "'8080:80,allow=private'", "[{target: 81, published: 8080}]", {8080: PRIVATE}),
        ("override", LONG_PORT, "['0.0.0.0:8080:80']", {8080: PRIVATE}),
        ("override", LONG_PORT, "['8080-8081:80-81']", {8080: PRIVATE, 8081: ()}),
        ("override", "'80-81:80-81,allow=private'", "['81:90']", {80: PRIVATE, 81: PRIVATE}),
        ("override", "'80-81:80-81,allow=private'", "['80-81:90-91']", {80: PRIVATE, 81: PRIVATE}),
        ("override", "{target: 80, x-allow: private}", "[80]", {0: PRIVATE}),
        ("override", LONG_PORT, "['8080:80,allow=any']", {8080: ("any",)}),
        ("override", LONG_PORT, "!override ['8080:80']", {8080: ()}),
        ("extends", LONG_PORT, "[{target: 80, published: 8080, x-allow: !reset []}]", {8080: ()}),
    ],
)
async def test_a_restated_port_keeps_its_list_until_the_file_lifts_it(project, way, base, later, expected):
    await deploy_merged(project, way, f"ports: [{base}]", f"ports: {later}")
    assert ports(project) == expected


KEPT = [
    "allow=10.0.0.0/8",
    "allow=192.0.2.0/24",
    "hsts=1h0m0s",
    "maintenance",
    "forward-auth=shop_web:80",
    "auth-header=Who",
]
SHORT_ROUTE = f"'a.example:80,sticky,{','.join(KEPT)}'"
LONG_ROUTE = (
    "{host: a.example, port: 80, allow: [10.0.0.0/8, 192.0.2.0/24], hsts: 1h, maintenance: true,"
    " forward_auth: 'web:80', auth_headers: [Who]}"
)


@pytest.mark.parametrize(
    ("way", "base", "later", "expected"),
    [
        ("override", SHORT_ROUTE, "['a.example:80']", KEPT),
        ("extends", SHORT_ROUTE, "[{host: a.example, port: 80}]", KEPT),
        ("include", LONG_ROUTE, "['a.example:80']", KEPT),
        ("override", LONG_ROUTE, "[{host: a.example, port: 80, allow: !reset []}]", KEPT[2:]),
        ("override", LONG_ROUTE, "['a.example:80,maintenance=false']", [*KEPT[:3], *KEPT[4:]]),
        ("override", LONG_ROUTE, "!override ['a.example:80']", []),
    ],
)
async def test_a_restated_route_keeps_its_restrictions_until_the_file_lifts_them(project, way, base, later, expected):
    await deploy_merged(project, way, f"x-swarmpy: {{routes: [{base}]}}", f"x-swarmpy: {{routes: {later}}}")
    (route,) = project.specs["shop_web"].routes
    assert format_options(route) == expected


@pytest.mark.parametrize(
    ("path", "expected"), [("", {"a", "a/login", "a/login/2fa"}), ("/login", {"a/login", "a/login/2fa"})]
)
async def test_maintenance_covers_the_services_routes_below_it(project, path, expected):
    routes = "routes: ['a:80,tls=off', 'a/login:80,rate-limit=5/m', 'a/login/2fa:80', 'b/login:80,tls=off']"
    api = "api: {image: api, x-swarmpy: {routes: ['a/api:80,tls=off']}}"
    await deploy(project, f"{{image: web, x-swarmpy: {{{routes}}}}}", others=api)
    await project.run(f"service update -d --route-add a{path}:80,maintenance shop_web")
    view = project.api.store.view()
    (service,) = view.find(SERVICES, "name", "shop_web")
    assert {route.spec.address for route in served_routes(view) if route.spec.maintenance} == expected
    assert served_addresses(service).isdisjoint(expected)
    assert "route a/login" not in entry_point_requests(service.spec)
    await project.run(f"service update -d --route-add a{path}:80,maintenance=false shop_web")
    assert not any(route.spec.maintenance for route in served_routes(project.api.store.view()))
