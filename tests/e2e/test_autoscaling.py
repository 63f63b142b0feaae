"""On a real cluster, load adds tasks, and idle services stop and start again for clients of a port or a route."""

import asyncio

import aiohttp
import pytest
from msgspec.structs import replace

from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from tests.support.swarm import TARGET, Swarm, query_whoami, whoami_spec

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("haproxy")]

BUSY_PORT, IDLE_PORT, ROUTE_PORT = 18080, 18081, 18000


async def test_services_follow_their_traffic():
    swarm = Swarm(2)
    swarm.spec = replace(swarm.spec, edge=EdgeSpec(http_port=ROUTE_PORT, https_port=ROUTE_PORT + 1))
    idle, route = AutoscalingPolicy(idle_after_s=10), RouteSpec(host="site.test", port=TARGET, tls=TlsMode.OFF)
    async with swarm:
        worker, services = swarm[1].address, swarm.client.services
        await swarm.create(replace(whoami_spec("port", IDLE_PORT, replicas=1), autoscaling=idle))
        await swarm.create(replace(whoami_spec("site", 0, replicas=1), routes=(route,), autoscaling=idle))
        await swarm.create(whoami_spec("busy", BUSY_PORT, replicas=1))
        await swarm.running("busy", 1)

        await swarm.manager.cli("service", "update", "--scale-on", "connections=2", "--replicas-max", "5", "busy")
        await query_whoami(worker, BUSY_PORT)
        connections = [await asyncio.open_connection(worker, BUSY_PORT) for _ in range(6)]
        await swarm.running("busy", 3)
        assert (await services.get("busy")).service.autoscaled.reason == "6 connections / 2 per task = 3.0"
        refused = await swarm.manager.cli("service", "scale", "busy=4", check=False)
        assert refused.status and "--replicas-min" in refused.err
        await swarm.manager.cli("service", "update", "--label-add", "team=shop", "busy")
        assert "3/3 (auto 1-5)" in (await swarm.manager.cli("service", "ls")).out
        for _, writer in connections:
            writer.close()

        async def both_stopped():
            return (await swarm.manager.cli("service", "ls")).out.count("0/0 (idle)") == 2

        await swarm.until(both_stopped, what="the idle services stop", deadline_s=60)
        await swarm.until(lambda: have_no_tasks(swarm, "port", "site"), what="their tasks have ended")
        assert (await query_whoami(worker, IDLE_PORT))["service"] == "port"
        async with aiohttp.ClientSession(headers={"Host": route.host}) as session:
            assert "service: site" in await (await session.get(f"http://{worker}:{ROUTE_PORT}/")).text()
        assert (await services.get("site")).service.autoscaled.reason == "a client is waiting"


async def have_no_tasks(swarm, *names):
    return all([all(task.state.is_stopped for task in await swarm.tasks(name)) for name in names])
