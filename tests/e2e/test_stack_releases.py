"""Deploys that span services: a failed migration, and a route that changes hands."""

import json

import pytest
import pytest_asyncio

from tests.support.load import CLIENTS, SLOW_EVERY, HttpLoad
from tests.support.swarm import WHOAMI, Swarm

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
]

FAST = {"update_config": {"monitor": "100ms"}, "rollback_config": {"monitor": "100ms"}}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with Swarm(1) as swarm:
        yield swarm


async def deploy(swarm, stack, services, *flags):
    text = json.dumps({"x-swarmpy": {"runtime": "process"}, "services": services})
    return await swarm.manager.cli("stack", "deploy", "-c", "-", *flags, stack, stdin=text.encode(), check=False)


async def test_a_worker_gets_a_release_only_after_its_migration(swarm, tmp_path):
    def services(version):
        common = {"environment": {"V": version, "PATH": "/usr/bin:/bin"}, "deploy": FAST}
        migrate = ["sh", "-c", f"sleep 0.3; test $$V != bad && touch {tmp_path}/$$V"]
        work = ["sh", "-c", f"test -e {tmp_path}/$$V || touch {tmp_path}/too-early; exec sleep 1000"]
        return {
            "cache": {**common, "command": "sleep 1000"},
            "web": {**common, "command": "sleep 1000", "x-swarmpy": {"before_update": {"command": migrate}}},
            "worker": {**common, "command": work, "depends_on": ["web"]},
        }

    assert (await deploy(swarm, "s", services("1"))).status == 0
    failed = await deploy(swarm, "s", services("bad"), "--detach")
    assert failed.status == 1
    assert "was undone:\n  Rolled back: s_cache, s_web\n  Not deployed: s_worker\n" in failed.err
    assert all("V=1" in one.service.spec.task.container.env for one in await swarm.client.services.list())
    assert (await deploy(swarm, "s", services("2"))).status == 0
    assert {path.name for path in tmp_path.iterdir()} == {"1", "2"}


@pytest.mark.needs("haproxy")
async def test_no_request_fails_while_a_route_moves_or_its_service_is_renamed(swarm):
    def service(name, *routes):
        keys = {"command": WHOAMI, "expose": [7000], "environment": {"VERSION": name}, "deploy": FAST}
        return {name: {**keys, "x-swarmpy": {"routes": routes}}}

    async def is_served():
        return [node.is_current for node in (await swarm.client.routes.list()).nodes] == [True]

    route = "load:7000,tls=off"
    await swarm.manager.cli("swarm", "update", "--route-http-port", "8000", "--route-https-port", "8443")
    assert (await deploy(swarm, "r", service("a", route) | service("b"))).status == 0
    await swarm.until(is_served, what="the route is served")
    with HttpLoad("new", [f"{swarm.manager.address}:8000"]) as load:
        assert (await deploy(swarm, "r", service("a") | service("b", route))).status == 0
        assert (await deploy(swarm, "r", service("c", route), "--prune")).status == 0
    assert (load.outcome.failures, "c" in load.outcome.versions) == ([], True)
    await swarm.manager.cli("stack", "rm", "r")


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize("is_admitted", [False, True])
async def test_a_restricted_path_moves_between_slow_services_and_back(swarm, is_admitted):
    def service(name, *routes, **keys):
        command = ["sh", "-c", 'sleep 2; exec "$$@"', "sh", *WHOAMI]
        environment = {"VERSION": name, "PATH": "/usr/bin:/bin"}
        return {
            name: {"command": command, "environment": environment, "deploy": FAST, "x-swarmpy": {"routes": routes}}
            | keys
        }

    async def is_served():
        return [node.is_current for node in (await swarm.client.routes.list()).nodes] == [True]

    async def is_back():
        routes = (await swarm.client.routes.list()).routes
        return [(route.service_name, route.ready_tasks) for route in routes if route.spec.path == "/slow"] == [
            ("m_api", 1)
        ]

    await swarm.manager.cli("swarm", "update", "--route-http-port", "8000", "--route-https-port", "8443")
    allowed = "0.0.0.0/0" if is_admitted else "203.0.113.0/24"
    spa, path = service("spa", "load:7000,tls=off"), f"load/slow:7000,tls=off,allow={allowed}"
    assert (await deploy(swarm, "m", spa | service("api", path))).status == 0
    await swarm.until(is_served, what="the routes are served")
    front = service("front", path, depends_on={"api": {"condition": "service_healthy"}})
    with HttpLoad("new", [f"{swarm.manager.address}:8000"]) as load:
        moved = await deploy(swarm, "m", spa | service("api", stop_grace_period="5s") | front)
        assert moved.status == 0, moved.err
        await swarm.manager.cli("stack", "rollback", "m")
        await swarm.until(is_back, what="the path is back")
    await swarm.manager.cli("stack", "rm", "m")
    outcome = load.outcome
    of_path = outcome.requests - outcome.answers["1/spa"]
    assert abs(of_path - outcome.requests / SLOW_EVERY) <= CLIENTS, "the shorter path's service has responded"
    if is_admitted:
        assert (outcome.failures, outcome.versions) == ([], {"spa", "api", "front"})
    else:
        assert outcome.failed == of_path and all("403" in failure for failure in outcome.failures)


async def test_the_managers_finish_or_undo_a_deploy_that_its_client_has_left(swarm):
    def services(version, worker="exec sleep 1000"):
        deploy = {**FAST, "update_config": {"monitor": "2s", "failure_action": "rollback"}}
        common = {"environment": {"V": version, "PATH": "/usr/bin:/bin"}, "deploy": deploy}
        healthy = {"web": {"condition": "service_healthy"}}
        return {
            "web": {**common, "command": "sleep 1000"},
            "worker": {**common, "command": ["sh", "-c", worker], "depends_on": healthy},
        }

    async def versions():
        specs = (one.service.spec for one in await swarm.client.services.list() if one.service.stack == "u")
        return [entry for spec in specs for entry in spec.task.container.env if entry.startswith("V=")]

    left = await deploy(swarm, "u", services("1"), "--detach")
    assert left.status == 0 and "swarmpy stack wait u" in left.err
    await swarm.manager.cli("stack", "wait", "u")
    assert await versions() == ["V=1", "V=1"]
    failed = await deploy(swarm, "u", services("2", "exit 3"))
    assert failed.status == 1 and "was undone:\n  Rolled back: u_web, u_worker" in failed.err
    assert await versions() == ["V=1", "V=1"]
    assert (await swarm.manager.cli("stack", "wait", "u", check=False)).status == 1
