"""An update that moves a route and published ports to another target port fails no request."""

import contextlib
import shlex

import pytest

from tests.support.load import HttpLoad
from tests.support.swarm import WHOAMI, Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("haproxy")]

ROUTE_PORT, HTTP_PORT, PLAIN_PORT = 8000, 8080, 8081
POLICY = (
    *("--update-order", "start-first", "--rollback-order", "start-first"),
    *("--update-monitor", "200ms", "--rollback-monitor", "200ms", "--update-failure-action", "pause"),
)


def entry_points(target, suffix=""):
    """Return the flags for a route to the host name that `HttpLoad` sends, and for a published port."""
    return (f"--route{suffix}", f"load:{target},tls=off", f"--publish{suffix}", f"{HTTP_PORT}:{target}/http")


async def test_no_request_fails_while_a_move_fails_succeeds_and_is_rolled_back():
    async with Swarm(1) as swarm:
        cli, address = swarm.manager.cli, swarm.manager.address
        await cli("swarm", "update", "--route-http-port", str(ROUTE_PORT), "--route-https-port", "8443")
        create = ("service", "create", "--process", "--replicas", "2", *POLICY, "-e", "VERSION=old", "--name")
        await cli(*create, "web", *entry_points(7000), *WHOAMI)
        await cli(*create, "plain", "--publish", f"{PLAIN_PORT}:7000", *WHOAMI)

        async def is_served():
            return [node.is_current for node in (await swarm.client.routes.list()).nodes] == [True]

        await swarm.until(is_served, what="the route is served")
        kinds = (("keep", ROUTE_PORT), ("keep", HTTP_PORT), ("new", HTTP_PORT), ("new", PLAIN_PORT))
        with contextlib.ExitStack() as stack:
            loads = [stack.enter_context(HttpLoad(mode, [f"{address}:{port}"])) for mode, port in kinds]
            move = ("service", "update", *entry_points(9000, "-add"), "--env-add", "VERSION=new")
            assert (await cli(*move, "--before-update", "/bin/false", "web", check=False)).status == 1
            paused = await cli(*move, "--args", "/bin/false", "web", check=False)
            assert "update paused" in paused.err
            (route,) = (await swarm.client.routes.list()).routes
            assert (route.spec.port, route.ready_tasks, route.former_ports) == (9000, 2, (7000, 7000))
            await cli("service", "update", "--args", shlex.join(WHOAMI), "web")
            await cli("service", "update", "--publish-add", f"{PLAIN_PORT}:9000", "--env-add", "VERSION=new", "plain")
            await cli("service", "rollback", "web")
        for load in loads:
            assert (load.outcome.failures, load.outcome.versions) == ([], {"old", "new"})
