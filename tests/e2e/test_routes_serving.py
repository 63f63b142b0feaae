"""Three nodes serve a route over HTTPS without losing a request, and keep serving without managers."""

import asyncio
import collections
import contextlib
import time

import aiohttp
import msgspec
import pytest
import pytest_asyncio

from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import EndpointSpec, UpdateConfig
from swarmpy.model.states import Availability, FailureAction, UpdateOrder, UpdateState
from swarmpy.worker.edge.config import WAIT_FOR_TASK_S
from tests.support.edge import self_signed, trusting
from tests.support.swarm import TARGET, Swarm, is_listening, whoami_spec, with_env

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("haproxy"),
    pytest.mark.asyncio(loop_scope="module"),
]

HOST, HTTP_PORT, HTTPS_PORT = "shop.test", 8080, 8443
FIRST, RENEWED = self_signed(HOST), self_signed(HOST)
TRUSTS_BOTH = trusting(FIRST)
TRUSTS_BOTH.load_verify_locations(cadata=RENEWED.chain_pem.decode())
ROUTE = RouteSpec(host=HOST, port=TARGET, tls=TlsMode.SECRET, tls_secret="tls")


def tls_secret(certificate):
    return SecretSpec(name="tls", data=certificate.chain_pem + certificate.key_pem)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    swarm = Swarm(3)
    swarm.spec = msgspec.structs.replace(swarm.spec, edge=EdgeSpec(http_port=HTTP_PORT, https_port=HTTPS_PORT))
    async with swarm:
        assert not any("haproxy" in node.pids() for node in swarm.nodes)
        await swarm.client.secrets.create(tls_secret(FIRST))
        update = UpdateConfig(parallelism=2, order=UpdateOrder.START_FIRST, monitor_s=0.1)
        spec = whoami_spec("shop", 0, replicas=3, update=update)
        await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(), routes=(ROUTE,)))
        await swarm.running("shop", 3)
        await wait_until_served(swarm, swarm.nodes)
        yield swarm


async def request(session, node, path="/", *, host=HOST, tls=TRUSTS_BOTH):
    """Return the status, or the error."""
    url = f"https://{node.address}:{HTTPS_PORT}{path}"
    try:
        async with session.get(url, headers={"Host": host}, ssl=tls, server_hostname=HOST) as response:
            await response.read()
            return response.status
    except aiohttp.ClientError as error:
        return repr(error)


async def wait_until_served(swarm, nodes, **options):
    async def poll():
        async with aiohttp.ClientSession() as session:
            return {await request(session, node, **options) for node in nodes} == {200}

    await swarm.until(poll, what="the route is served", deadline_s=30)


@contextlib.asynccontextmanager
async def load(swarm):
    """Keep slow requests in flight on every node, on new and on reused connections. None may fail."""
    outcomes, stop = collections.Counter(), asyncio.Event()

    async def client(node, *, reuse):
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=not reuse)) as session:
            while not stop.is_set():
                outcomes[await request(session, node, "/slow?ms=60")] += 1

    async with asyncio.TaskGroup() as group:
        for node in swarm.nodes:
            group.create_task(client(node, reuse=True))
            group.create_task(client(node, reuse=False))
        yield
        stop.set()
    assert set(outcomes) == {200}, outcomes


async def test_requests_wait_through_a_bad_stop_first_update_and_its_rollback(swarm):
    published, replace = 8090, msgspec.structs.replace
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=0.1)
    good = replace(
        whoami_spec("wiki", published, replicas=1, http=True, update=update),
        routes=(RouteSpec(host="wiki.test", port=TARGET, tls=TlsMode.OFF),),
        release=RolloutPolicy(deadline_s=WAIT_FOR_TASK_S + 4),
        rollback=UpdateConfig(monitor_s=0.1, failure_action=FailureAction.CONTINUE),
    )
    never_listens = replace(good.task, container=replace(good.task.container, command=("sleep", "600")))
    urls = [f"http://{node.address}:{port}/" for node in swarm.nodes for port in (HTTP_PORT, published)]
    outcomes, durations_s, stop = collections.Counter(), collections.defaultdict(list), asyncio.Event()

    async def get(url):
        try:
            async with aiohttp.request("GET", url, headers={"Host": "wiki.test"}) as response:
                return response.status
        except aiohttp.ClientError as error:
            return repr(error)

    async def client(url):
        while not stop.is_set():
            started_s = time.monotonic()
            outcomes[await get(url)] += 1
            durations_s[url].append(time.monotonic() - started_s)
            await asyncio.sleep(0.1)

    async def is_served():
        return {await get(url) for url in urls} == {200}

    async def is_rolled_back():
        return (await swarm.client.services.get("wiki")).service.update_status.state is UpdateState.ROLLBACK_COMPLETED

    await swarm.create(good)
    try:
        await swarm.until(is_served, what="all nodes serve the route and the port", deadline_s=60)
        async with asyncio.TaskGroup() as group:
            for url in urls:
                group.create_task(client(url))
            await swarm.client.services.modify("wiki", lambda spec: replace(spec, task=never_listens))
            await swarm.until(is_rolled_back, what="the update is rolled back", deadline_s=90)
            stop.set()
    finally:
        await swarm.client.services.remove("wiki")
    assert set(outcomes) == {200}, outcomes
    assert all(max(durations_s[url]) > WAIT_FOR_TASK_S for url in urls)


async def test_no_request_fails_during_an_update_a_scale_down_and_a_drain(swarm):
    async with load(swarm):
        await swarm.client.services.modify("shop", lambda spec: with_env(spec, "VERSION=2"))
        await swarm.wait_for_update("shop")
        await swarm.set_availability("node3", Availability.DRAIN)
        await swarm.client.services.scale("shop", 2)
        await swarm.running("shop", 2)


async def test_no_request_fails_during_a_renewal_a_new_route_and_a_restart_of_swarmpyd(swarm):
    node, routes = swarm[1], (ROUTE, RouteSpec(host="new.test", port=TARGET, tls=TlsMode.OFF))
    pids = [one.pid("haproxy") for one in swarm.nodes]
    async with load(swarm):
        await swarm.client.secrets.update("tls", tls_secret(RENEWED))
        await wait_until_served(swarm, swarm.nodes, tls=trusting(RENEWED))
        with node.supervisor() as supervisor:
            supervisor.call("shutdown", tasks=False)
        await node.close()
        await asyncio.to_thread(node.daemon.wait, 60)
        node.start()
        await swarm.client.services.modify("shop", lambda spec: msgspec.structs.replace(spec, routes=routes))
        await wait_until_served(swarm, swarm.nodes, host="new.test")
    assert [one.pid("haproxy") for one in swarm.nodes] == pids


async def test_requests_appear_in_metrics(swarm):
    async with aiohttp.ClientSession() as session:
        assert await request(session, swarm[0], "/missing") == 404
        async with session.get(f"http://{(await swarm[0].client.node.info()).metrics_addr}/metrics") as response:
            lines = (await response.text()).splitlines()
    series = [line for line in lines if line.startswith(f'swarmpy_route_responses_total{{route="{HOST}"')]
    assert sum(float(line.split()[1]) for line in series if 'status="4xx"' in line) == 1


async def test_a_node_serves_after_a_crash_of_haproxy_and_a_power_failure_without_managers(swarm):
    node = swarm[2]  # drained, so the tasks are on other nodes
    swarm.manager.freeze("manager")
    try:
        node.kill("haproxy")
        await wait_until_served(swarm, [node])
        await node.close()
        await asyncio.to_thread(node.power_off)
        node.start()
        await wait_until_served(swarm, [node])
    finally:
        swarm.manager.thaw()


async def test_ports_and_keys_go_when_a_node_leaves_or_is_removed_and_with_the_last_route(swarm):
    def has_no_routes(nodes):
        async def poll():
            return not any(
                is_listening(node.address, HTTPS_PORT) or (node.state_dir / "worker" / "routes.msgpack").exists()
                for node in nodes
            )

        return swarm.until(poll, what="nothing is left of the routes", deadline_s=30)

    await swarm.manager.cli("node", "rm", "--force", "node2")
    await swarm[2].cli("swarm", "leave")
    await has_no_routes([swarm[1], swarm[2]])
    await swarm.remove("shop")
    await has_no_routes(swarm.nodes)
