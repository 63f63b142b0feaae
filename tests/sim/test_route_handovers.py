"""A route that moves within a stack is served throughout, by a service that is ready, and behind its restrictions."""

import asyncio
from contextlib import asynccontextmanager
from itertools import groupby

import pytest

from swarmpy.manager.store.tables import ROUTE_HANDOVERS
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, UpdateConfig
from swarmpy.model.states import UpdateOrder
from tests.sim.production.model import ADMIN, OFFICE
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import APP, service
from tests.sim.test_leader_deploys import deployed

HOST, OTHER = "api.example", "other.example"
SLOW, START_FIRST = "-slowready", UpdateConfig(order=UpdateOrder.START_FIRST)
NO_ROUTE, UNAVAILABLE = "no route", "503"


def routed(short, number, host=HOST, allow=OFFICE, **options):
    return service(short, number, routes=(RouteSpec(host, 8000, tls=TlsMode.INTERNAL, allow=allow),), **options)


@asynccontextmanager
async def responders(cluster, host=HOST):
    """Yield a list that gets the name of each service in turn to which a node would send the host's requests."""

    async def sample():
        while True:
            await cluster.clock.sleep(0.5)
            if cluster.entry_node is None:  # during an election
                continue
            service_id, route = cluster.entry_node.routes.get(host, ("", None))
            assert route is None or route.allow == OFFICE
            tasks = [task for task in cluster.responders(service_id, 8000) if task] if route else None
            samples.append(NO_ROUTE if tasks is None else tasks[0].version.name if tasks else UNAVAILABLE)

    samples, names = [], []
    sampler = asyncio.ensure_future(sample())
    await cluster.wait(1)
    yield names
    await cluster.wait(120)
    assert not sampler.done(), sampler.exception()
    sampler.cancel()
    names += [name.removeprefix(f"{APP}_") for name, _ in groupby(samples)]


def handovers(world):
    return list(world.cluster.store.view().all(ROUTE_HANDOVERS))


@pytest.mark.parametrize("api_release", [1, 2])
@pytest.mark.parametrize("healthy", [(), ("api",)])
@pytest.mark.parametrize("has_election", [False, True])
@scenario
async def test_the_old_owner_serves_until_the_new_one_is_ready(world, api_release, healthy, has_election):
    app = await deployed(world, routed("api", 1))
    async with responders(world.cluster) as served:
        await app.start(*ordered(routed("front", 1, fate=SLOW, healthy=healthy), service("api", api_release), healthy))
        if has_election:
            await world.cluster.wait(20)
            await world.cluster.elect_leader()
        assert (await app.finish()).result is DeployResult.SUCCEEDED
    assert (served, handovers(world)) == (["api", "front"], [])


@scenario
async def test_the_new_owners_old_version_does_not_get_the_route(world):
    app = await deployed(world, routed("api", 1), routed("front", 1, OTHER))
    routes = (*routed("front", 1, OTHER).spec.routes, *routed("api", 1).spec.routes)
    await app.start(service("front", 2, fate=SLOW, routes=routes, update=START_FIRST), service("api", 1))
    await world.cluster.wait(20)
    assert world.cluster.entry_node.routes[HOST][0] == world.cluster.service("app_api").id
    assert (await app.finish()).result is DeployResult.SUCCEEDED
    assert world.cluster.entry_node.routes[HOST][0] == world.cluster.service("app_front").id


def ordered(taker, holder, depends_on_holder):
    return (holder, taker) if depends_on_holder else (taker, holder)


@scenario
async def test_a_service_that_only_loses_its_route_to_a_dependent_keeps_its_task(world):
    app = await deployed(world, routed("api", 1))
    before = world.cluster.serving("app_api")
    await app.deploy(service("api", 1), routed("front", 1, healthy=("api",)))
    assert [task.id for task in world.cluster.serving("app_api")] == [task.id for task in before]


@scenario
async def test_the_old_version_serves_the_route_and_other_services_do_not_wait(world):
    app = await deployed(world, routed("api", 1))
    await app.start(routed("front", 1, fate=SLOW), service("api", 2), service("cache", 1))
    await world.cluster.wait(30)
    assert app.numbers == {"front": 1, "api": 1, "cache": 1}
    assert app.latest.run.waits_for == "waits for app_front, which takes a route from app_api"
    listed = (await world.cluster.route_listing()).routes
    assert [(route.service_name, route.ready_tasks) for route in listed if route.spec.host == HOST] == [("app_api", 1)]


@pytest.mark.parametrize("healthy", [(), ("api",)])
@pytest.mark.parametrize("is_new", [False, True])
@scenario
async def test_a_new_owner_that_crashes_never_gets_the_route(world, healthy, is_new):
    app = await deployed(world, routed("api", 1, fate=SLOW), *(() if is_new else (service("front", 1),)))
    async with responders(world.cluster) as served:
        services = ordered(routed("front", 2, fate="-crash", healthy=healthy), service("api", 1, fate=SLOW), healthy)
        assert (await app.deploy(*services)).result is DeployResult.ROLLED_BACK
    assert (served, handovers(world)) == (["api"], [])
    assert [route.host for route in world.cluster.service("app_api").spec.routes] == [HOST]


@scenario
async def test_an_undo_restores_the_old_owner_before_it_removes_the_new_one(world):
    app = await deployed(world, routed("api", 1, fate=SLOW), service("worker", 1))
    async with responders(world.cluster) as served:
        api, worker = service("api", 2), service("worker", 2, fate="-crash", healthy=("api",))
        assert (await app.deploy(routed("front", 1), api, worker)).result is DeployResult.ROLLED_BACK
    assert (served, app.numbers) == (["api", "front", "api"], {"api": 1, "worker": 1})


@pytest.mark.parametrize("crashing", ["api", "worker"])
@scenario
async def test_an_undo_says_that_it_leaves_a_port_unpublished(world, crashing):
    app = await deployed(world, routed("api", 1, allow=(), port=8080), service("worker", 1))
    api = routed("api", 2, fate="-crash" * (crashing == "api"))
    deploy = await app.deploy(api, service("worker", 2, fate="-crash", healthy=("api",)))
    assert (deploy.result, world.cluster.service("app_api").spec.endpoint.ports) == (DeployResult.ROLLED_BACK, ())
    assert [event.name for event in app.latest.run.events if "8080/tcp is not published" in event.note] == ["app_api"]


@scenario
async def test_two_services_swap_their_routes_and_swap_them_back(world):
    app = await deployed(world, routed("a", 1, fate=SLOW), routed("b", 1, OTHER, fate=SLOW))
    async with responders(world.cluster) as first, responders(world.cluster, OTHER) as second:
        deploy = await app.deploy(routed("a", 2, OTHER, fate=SLOW), routed("b", 2, fate=SLOW))
        assert deploy.result is DeployResult.SUCCEEDED
        await world.cluster.call(ADMIN, "RollbackStack", stack=APP)
    assert (first, second, handovers(world)) == (["a", "b", "a"], ["b", "a", "b"], [])
    assert app.numbers == {"a": 1, "b": 1}


@pytest.mark.parametrize("is_new", [False, True])
@scenario
async def test_a_stack_rollback_moves_the_route_back_with_the_restrictions_that_it_has_gained(world, is_new):
    app = await deployed(world, routed("api", 1, allow=(), fate=SLOW), *(() if is_new else (service("front", 1),)))
    await app.deploy(routed("front", 2), service("api", 2))
    async with responders(world.cluster) as served:
        await world.cluster.call(ADMIN, "RollbackStack", stack=APP)
    assert (served, handovers(world), app.numbers["api"]) == (["front", "api"], [], 1)


@scenario
async def test_the_route_of_a_renamed_service_with_a_volume_stays_unavailable_in_between(world):
    app = await deployed(world, routed("api", 1, volume="data", fate="-slowstop"))
    async with responders(world.cluster) as served:
        assert (await app.deploy(routed("backend", 1, volume="data"), prune=True)).result is DeployResult.SUCCEEDED
    assert (served, handovers(world)) == (["api", UNAVAILABLE, "backend"], [])


@scenario
async def test_a_route_that_no_service_takes_is_removed_at_once(world):
    app = await deployed(world, routed("api", 1), routed("site", 1, OTHER))
    await app.start(service("api", 2, fate=SLOW), routed("site", 1, OTHER))
    await world.cluster.wait(5)
    assert (HOST in world.cluster.entry_node.routes, handovers(world)) == (False, [])


@pytest.mark.parametrize("volume", ["", "data"])
@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("is_renamed", [False, True])
@scenario
async def test_an_undo_keeps_the_restrictions_that_the_failed_new_owner_had(world, volume, is_new, is_renamed):
    app = await deployed(world, routed("api", 1, allow=(), volume=volume), *(() if is_new else (service("front", 1),)))
    await app.start(
        routed("front", 1, fate="-crash", volume=volume), *(() if is_renamed else (service("api", 1),)), prune=True
    )
    assert await world.cluster.wait_until(lambda: world.cluster.entry_node.routes[HOST][1].allow == OFFICE, 60)
    async with responders(world.cluster):
        assert (await app.finish()).result is not DeployResult.SUCCEEDED


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("is_renamed", [False, True])
@scenario
async def test_an_undo_keeps_the_list_that_the_failed_new_owner_gave_a_port(world, is_new, is_renamed):
    app = await deployed(world, service("api", 1, port=8080), *(() if is_new else (service("front", 1),)))
    front = service("front", 1, fate="-crash", endpoint=EndpointSpec(ports=(PortSpec(8000, 8080, allow=OFFICE),)))
    await app.start(front, *(() if is_renamed else (service("api", 1),)), prune=True)
    async with responders(world.cluster):
        assert (await app.finish()).result is DeployResult.ROLLED_BACK
    assert [port.allow for port in world.cluster.service(f"{APP}_api").spec.endpoint.ports] == [OFFICE]


def with_admin_path(short, number, **options):
    routes = (
        RouteSpec(HOST, 8000, tls=TlsMode.INTERNAL),
        RouteSpec(HOST, 8000, path="/admin", tls=TlsMode.INTERNAL, allow=OFFICE),
    )
    return service(short, number, routes=routes, **options)


def allowed(world, short):
    return {route.path: route.allow for route in world.cluster.service(f"{APP}_{short}").spec.routes}


@pytest.mark.parametrize(("old", "new"), [("a", "b"), ("b", "a")])
@scenario
async def test_a_stack_rollback_keeps_a_restricted_path_that_only_the_new_owner_had(world, old, new):
    app = await deployed(world, routed(old, 1, allow=()), service(new, 1))
    await app.deploy(with_admin_path(new, 2), service(old, 2))
    await world.cluster.call(ADMIN, "RollbackStack", stack=APP)
    assert (allowed(world, old), allowed(world, new)) == ({"/": (), "/admin": OFFICE}, {})


@scenario
async def test_a_stack_rollback_leaves_a_restricted_path_with_the_service_that_had_it_before(world):
    admin = with_admin_path("front", 1).spec.routes[1]
    app = await deployed(world, routed("api", 1, allow=()), service("front", 1, routes=(admin,)))
    await app.deploy(with_admin_path("front", 2), service("api", 2))
    await world.cluster.call(ADMIN, "RollbackStack", stack=APP)
    assert (allowed(world, "api"), allowed(world, "front")) == ({"/": ()}, {"/admin": OFFICE})


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("is_renamed", [False, True])
@scenario
async def test_an_undo_keeps_a_restricted_path_that_only_the_new_owner_had(world, is_new, is_renamed):
    others = () if is_new else (service("front", 1),)
    app = await deployed(world, routed("api", 1, allow=()), service("worker", 1), *others)
    worker = service("worker", 2, fate="-crash", healthy=("front",))
    deploy = await app.deploy(
        with_admin_path("front", 2), *(() if is_renamed else (service("api", 1),)), worker, prune=True
    )
    assert (deploy.result, allowed(world, "api")) == (DeployResult.ROLLED_BACK, {"/": (), "/admin": OFFICE})


@pytest.mark.parametrize("is_tool_new", [False, True])
@pytest.mark.parametrize("is_login_first", [False, True])
@scenario
async def test_an_undo_keeps_a_new_auth_service_only_if_a_route_still_needs_it(world, is_tool_new, is_login_first):
    app = await deployed(world, service("worker", 1), *(() if is_tool_new else (routed("tool", 1),)))
    route = RouteSpec(HOST, 8000, tls=TlsMode.INTERNAL, forward_auth=ForwardAuthSpec(f"{APP}_login", 8000))
    login = service("login", 1, host=OTHER, healthy=() if is_login_first else ("tool",))
    tool = service("tool", 1, routes=(route,), healthy=("login",) if is_login_first else ())
    worker = service("worker", 2, fate="-crash", healthy=("login", "tool"))
    deploy = await app.deploy(*ordered(tool, login, is_login_first), worker)
    assert deploy.result is DeployResult.ROLLED_BACK
    assert app.numbers == ({"worker": 1} if is_tool_new else {"worker": 1, "tool": 1, "login": 1})
    assert ("still changed: app_login" in deploy.message) is not is_tool_new


@pytest.mark.parametrize("order", [("old",), ("new", "old"), ("new", "stack")])
@scenario
async def test_rollbacks_of_single_services_keep_a_restricted_path_that_only_the_new_owner_had(world, order):
    app = await deployed(world, routed("old", 1, allow=()), service("new", 1))
    await app.deploy(with_admin_path("new", 2, after=["old"]), service("old", 2))
    for short in order:
        if short == "stack":
            await world.cluster.call(ADMIN, "RollbackStack", stack=APP)
            continue
        row = world.cluster.service(f"{APP}_{short}")
        await world.cluster.call(ADMIN, "UpdateService", service_id=row.id, version=row.version, rollback=True)
    assert (allowed(world, "old"), allowed(world, "new")) == ({"/": (), "/admin": OFFICE}, {})
