"""Restrictions hold beside published ports, and through merged files, updates and rollbacks."""

import re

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
from swarmpy.model.validate import validate_service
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


@pytest.mark.parametrize("rest", ["", "web: {image: web}"])
async def test_a_stacks_rollback_keeps_the_list_of_a_port_that_it_takes_back(project, rest):
    await deploy(project, "{image: web, ports: ['8080:81']}", others="front: {image: front}")
    project.write(f"services: {{front: {{image: front, ports: ['8080:82,allow=private']}}, {rest}}}")
    await project.deploy("--prune shop")
    await project.run("stack rollback -d shop")
    assert ports(project) == {8080: PRIVATE}


async def test_another_services_open_port_is_no_reason_to_restore_a_twin(project):
    await deploy(project, web("'8080:80'", OPEN), others="front: {image: front}")
    await deploy(project, web(image="web:2"), others="front: {image: front, ports: ['8080:82,allow=any']}")
    await project.run("stack rollback -d shop")
    assert ports(project) == {}


async def test_a_services_rollback_keeps_the_list_of_a_port_that_it_takes_back(project):
    await deploy(project, "{image: web, ports: ['8080:81']}", others="front: {image: front}")
    await project.run("service update -d --env-add A=1 --publish-rm 81 shop_web")
    await project.run("service update -d --env-add A=1 --publish-add 8080:82,allow=private shop_front")
    await project.run("service rollback -d shop_front")
    assert "port 8080/tcp kept its `allow` list" in (await project.run("service rollback -d shop_web")).err
    assert ports(project) == {8080: PRIVATE}


async def refusal(project, services):
    """Return the error with which both a plan and a deploy are refused, before any change."""
    project.write(f"services: {{{services}}}\nsecrets: {{users: {{file: users}}}}")
    revision = project.api.store.revision
    error = (await project.deploy("--prune shop", status=1)).err.partition("Error:")[2]
    assert error in (await project.run("stack plan --resolve-image never --prune shop", status=1)).err
    assert project.api.store.revision == revision
    return error


async def deploy_with_users(project, services, flags="--prune"):
    project.write("ann:$2y$05$" + "a" * 53, "users")
    project.write(f"services: {{{services}}}\nsecrets: {{users: {{file: users}}}}")
    await project.deploy(f"{flags} shop")


@pytest.mark.parametrize(("name", "port"), [("web", "8080:81"), ("renamed", "8080:81"), ("web", "9090:81")])
async def test_a_file_that_omits_a_ports_list_is_refused_with_an_edit_that_works(project, name, port):
    await deploy_with_users(project, "web: {image: web, ports: ['8080:81,allow=private']}")
    error = await refusal(project, f"{name}: {{image: web, ports: ['{port}']}}")
    assert f"services.{name}.ports[0]" in error and "`x-allow: [private]`" in error and "`x-allow: [any]`" in error
    await deploy_with_users(
        project, f"{name}: {{image: web, ports: [{{target: 81, published: 8080, x-allow: [any]}}]}}"
    )
    await deploy_with_users(project, f"{name}: {{image: web, ports: ['8080:81']}}")


@pytest.mark.parametrize(("before", "after"), [("8080:81", "127.0.0.1:8080:81"), ("5432:5432", "5432:5432")])
async def test_a_port_that_is_closed_without_its_list_may_omit_it(project, before, after):
    await deploy(project, f"{{image: web, ports: ['{before},allow=198.51.100.7']}}")
    await deploy(project, f"{{image: web, ports: ['{after}']}}")


def routed(name, *routes):
    return f"{name}: {{image: web, expose: [80], x-swarmpy: {{routes: [{', '.join(routes)}]}}}}"


@pytest.mark.parametrize(
    "options", ["allow=10.0.0.0/8", "basic-auth=users", "forward-auth=web:80,auth-header=Who", "maintenance", "hsts"]
)
@pytest.mark.parametrize("route", ["'a.example:80,tls=internal%s'", "{host: a.example, port: 80, tls: internal%s}"])
async def test_a_file_that_omits_a_routes_restriction_is_refused_with_an_edit_that_works(project, options, route):
    await deploy_with_users(project, routed("web", f"'{OPEN},{options}'"))
    error = await refusal(project, routed("web", route % ""))
    assert "compose.yaml:1: services.web.x-swarmpy.routes[0]" in error
    edit = error.partition("lift it with `")[2].partition("`")[0]
    await deploy_with_users(project, routed("web", route % f",{edit}"))
    assert format_options(project.specs["shop_web"].routes[0]) == []
    await deploy_with_users(project, routed("web", route % ""))


@pytest.mark.parametrize(
    ("address", "name", "successor"),
    [
        ("a.example", "renamed", "a.example"),
        ("a.example/admin", "web", "a.example"),
        ("a.example/admin", "renamed", "a.example"),
        ("admin.a.example", "web", "*.a.example"),
    ],
)
async def test_the_route_that_gets_the_requests_of_a_restricted_route_must_lift_it(project, address, name, successor):
    routes = {successor: f"'{successor}:80,tls=internal'", address: f"'{address}:80,tls=internal,basic-auth=users'"}
    await deploy_with_users(project, routed("web", *routes.values()))
    assert f"`basic-auth` of route {address}" in await refusal(project, routed(name, f"'{successor}:80,tls=internal'"))
    await deploy_with_users(project, routed(name, f"'{successor}:80,tls=internal,basic-auth=none'"))


async def test_a_restricted_path_may_stay_or_go_with_its_own_service(project):
    site, admin = routed("web", f"'{OPEN}'"), routed("admin", "'a.example/admin:80,tls=internal,basic-auth=users'")
    await deploy_with_users(project, f"{site}, {admin}")
    await deploy_with_users(project, site, flags="")
    await deploy_with_users(project, site)


async def test_a_secret_with_the_name_none_does_not_lift_the_login(project):
    project.write("ann:$2y$05$" + "a" * 53, "users")
    project.write(f"services: {{{routed('web', repr(f'{OPEN},basic-auth=none'))}}}\nsecrets: {{none: {{file: users}}}}")
    await project.deploy()
    assert project.specs["shop_web"].routes[0].basic_auth == "shop_none"


def on_host(port="", route=LOGIN, image="web"):
    return "{network_mode: host, " + web(port, route.replace(":80", ":3000"), image).removeprefix("{")


@pytest.mark.parametrize("port", ["", "'8080:3000,allow=private'", "'127.0.0.1:8080:3000'"])
async def test_a_container_on_the_hosts_network_needs_a_list_for_its_restricted_routes_port(project, port):
    await deploy(project, on_host(port, OPEN))
    output = await deploy(project, on_host(port), status=1)
    assert "port 3000 would let anyone bypass" in output and "remove the port" not in output
    edit = output.partition("in `ports` as `")[2].partition("`")[0]
    await deploy(project, on_host(f"{edit}, {port}"))
    assert (ports(project)[3000], issues(project)) == (PRIVATE, [])


async def test_an_existing_container_on_the_hosts_network_stays_with_an_alert(project):
    await deploy_before_finalization(project, on_host())
    await deploy(project, on_host(image="web:2"))
    assert "port" not in (await project.run("service rollback -d shop_web")).err
    (issue,) = issues(project)
    assert (ports(project), "route a.example on port 3000" in issue.summary) == ({}, True)
    await project.run(issue.fix.partition("run `swarmpy ")[2].partition("`")[0].replace("update", "update -d"))
    assert (ports(project), issues(project)) == ({3000: PRIVATE}, [])


@pytest.mark.parametrize("earlier", ["", "{target: 3000, published: 3000, mode: host}"])
async def test_a_rollback_keeps_the_port_of_a_container_on_the_hosts_network_closed(project, earlier):
    await deploy(project, on_host(earlier, OPEN).replace("{", "{expose: [3000], ", 1))
    await deploy(project, on_host("{target: 3000, published: 3000, mode: host, x-allow: [10.1.0.0/16]}", image="web:2"))
    done = await project.run("service rollback -d shop_web")
    assert (ports(project), issues(project)) == ({3000: ("10.1.0.0/16",)}, [])
    assert "is not published" not in done.err
    assert not validate_service(project.specs["shop_web"])


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("'8079-8081:79-81'", {8079: (), 8080: ("private",), 8081: ()}),
        ("'8080-8081:80'", {8080: ("private",), 8081: ("private",)}),
    ],
)
async def test_the_edit_for_a_twin_in_a_range_keeps_the_other_ports(project, entry, expected):
    output = await deploy(project, web(entry), status=1)
    edits = re.findall(r"in `ports` as `(.*?)` \(in addition to a range that includes the port\)", output)
    await deploy(project, web(", ".join((entry, *edits))))
    assert ports(project) == expected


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
        ("override", LONG_ROUTE, "['a.example:80,allow=any,forward-auth=none']", KEPT[2:4]),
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
