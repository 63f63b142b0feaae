"""Failed and slow requests are kept by the nodes that served them, also across a replacement of HAProxy."""

import asyncio
import json
import sys

import aiohttp
import pytest
from msgspec.structs import replace
from playwright.async_api import expect
from yarl import URL

from scripts.cluster.dashboard import run_dashboard
from scripts.cluster.processes import is_running
from swarmpy.client import Client
from swarmpy.errors import SwarmError
from swarmpy.model.logs.requests import RequestFilter
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.util.addresses import USER_PORT
from tests.support.browser import isolated_browser, on_a_phone
from tests.support.ports import free_port
from tests.support.swarm import TARGET, Swarm, process_spec
from tests.support.users import grant, in_stack

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy")]
APPLICATION = """
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep({"/slow": 1.1, "/hang": 600}.get(self.path, 0))
        if self.path != "/crash":
            self.send_response(500 if self.path.startswith("/fail") else 200)
            self.end_headers()
    do_POST = do_GET
http.server.ThreadingHTTPServer((os.environ["SWARMPY_NODE_ADDR"], int(os.environ["PORT"])), Handler).serve_forever()
"""


class Site:
    def __init__(self, swarm, http, port):
        self.swarm, self._http, self._port = swarm, http, port

    async def status(self, node, path, method="GET", timeout_s=60):
        url, timeout = f"http://{node.address}:{self._port}{path}", aiohttp.ClientTimeout(timeout_s)
        try:
            async with self._http.request(method, url, headers={"Host": "shop.test"}, timeout=timeout) as response:
                return response.status
        except (aiohttp.ClientConnectionError, TimeoutError):
            return 0

    async def logs(self, *arguments, count=0):
        async def poll():
            output = await self.swarm.manager.cli("route", "logs", "--format=json", *arguments)
            rows = [json.loads(line) for line in output.out.splitlines()]
            return [rows] if len(rows) >= count else None

        return (await self.swarm.until(poll, what=f"{count} requests are kept"))[0]


@pytest.fixture
async def site():
    connector, port = aiohttp.TCPConnector(force_close=True), free_port()
    async with Swarm(2) as swarm, aiohttp.ClientSession(connector=connector) as http:
        site, ports = Site(swarm, http, port), (f"--route-http-port={port}", f"--route-https-port={free_port()}")
        await swarm.manager.cli("swarm", "update", *ports, f"--user-port={USER_PORT}")
        spec = process_spec("web", sys.executable, "-c", APPLICATION, replicas=1)
        route = RouteSpec(host="shop.test", port=TARGET, tls=TlsMode.OFF)
        await swarm.create(in_stack("shop", replace(spec, routes=(route,))))

        async def is_served():
            return [await site.status(node, "/") for node in swarm.nodes] == [200, 200]

        await swarm.until(is_served, what="both nodes serve the route")
        yield site


async def test_failed_and_slow_requests_are_found_on_all_nodes_by_those_who_may_read_the_logs(site):
    swarm, (first, second) = site.swarm, site.swarm.nodes
    assert await site.status(first, "/fail?token=secret") == 500
    assert await site.status(second, "/crash", "POST") == 502
    assert await asyncio.gather(site.status(first, "/hang", timeout_s=0.3), site.status(second, "/slow")) == [0, 200]
    rows = await site.logs("shop.test", "--grep", "path=/[a-z]", count=4)
    (task,) = await swarm.running("shop_web", 1)
    assert [(row["Node"], row["Path"], row["Status"], row["TaskID"]) for row in rows] == [
        (first.name, "/fail", 500, task.id),
        (second.name, "/crash", 502, task.id),
        (first.name, "/hang", 0, task.id),
        (second.name, "/slow", 200, task.id),
    ]
    assert rows[3]["DurationMs"] >= rows[3]["HeadersMs"] >= 1000
    assert await site.logs("--slow", "--stack=shop", "--since=1d", "--grep", "path=/[a-z]") == rows[3:]
    assert "status=" not in (await swarm.manager.cli("service", "logs", "shop_web")).out
    assert "no route matches" in (await swarm.manager.cli("route", "logs", "typo.test", check=False)).err

    async def read_as(role, stack, wanted):
        token = await swarm.client.tokens.create(f"{role}-{stack}-{len(wanted.route)}", grants=[grant(role, stack)])
        async with Client.connect_to(swarm.manager.address, token.text) as client:
            return [line async for batch in client.search_requests(wanted, grep="/fail") for line in batch.lines]

    assert await read_as("log-reader", "other", RequestFilter()) == []
    for role, stack, error in (("log-reader", "other", "no route matches"), ("viewer", "shop", "may not read logs")):
        with pytest.raises(SwarmError, match=error):
            await read_as(role, stack, RequestFilter("shop.test"))
    await swarm.client.services.remove("shop_web")
    assert len(await read_as("log-reader", "shop", RequestFilter("shop.test"))) == 1
    await swarm.client.purge_logs("shop_web")
    assert await site.logs() == []


@pytest.mark.slow
@pytest.mark.needs("chromium")
async def test_the_dashboard_lists_the_requests_of_a_route_that_has_moved(site):
    swarm, node = site.swarm, site.swarm.manager
    assert await site.status(node, "/fail-before") == 500
    spec = (await swarm.client.services.get("shop_web")).service.spec
    await swarm.client.services.remove("shop_web")
    await swarm.create(replace(spec, name="shop_next"))

    async def fails():
        return await site.status(node, "/fail-after") == 500

    async with run_dashboard(node) as (_, link), isolated_browser() as browser:
        page = await browser.new_page()
        await page.goto(link)
        await page.locator(".sidebar").get_by_role("link", name="Routes").click()
        await page.get_by_role("link", name="Failed and slow requests").click()
        await expect(page.locator("#log")).to_contain_text("/fail-before", timeout=60_000)
        await expect(page.get_by_label("Follow")).to_be_hidden()

        await swarm.until(fails, what="the new service has the route")
        await site.logs("shop.test", "--grep=/fail-after", count=1)
        await page.get_by_role("link", name="Refresh").click()
        await expect(page.locator("#log")).to_contain_text("/fail-after", timeout=60_000)
        async with page.expect_download() as download:
            await page.get_by_role("button", name="Download").click()
        assert (await download.value).suggested_filename == "Requests_to_shop.test.log"

        async with on_a_phone(page):
            await page.goto(str(URL(link).with_path("/logs").with_query(service="shop_next")))
            await expect(page.get_by_role("link", name="Failed and slow requests")).to_be_visible()
            assert (await page.get_by_label("Task", exact=True).bounding_box())["width"] >= 200


async def test_swarmpyd_replaces_haproxy_and_finds_the_old_process_after_a_restart(site):
    node = site.swarm.manager
    old_pid = node.pid("haproxy")
    async with asyncio.TaskGroup() as group:
        held = group.create_task(site.status(node, "/hang"))
        await node.cli("swarm", "update", "--route-access-log")
        assert (await node.cli("system", "restart-haproxy")).out == "HAProxy was replaced\n"
        new_pid = node.pid("haproxy")
        await node.restart_daemon()
        assert await site.status(node, "/ordinary") == 200
        assert (node.pid("haproxy"), is_running(old_pid), held.done()) == (new_pid, True, False)
        assert new_pid != old_pid
        assert [row["Status"] for row in await site.logs("--grep=/ordinary", count=1)] == [200]
        await site.swarm.client.services.modify("shop_web", lambda spec: replace(spec, routes=()))
        await site.swarm.until(lambda: not (is_running(old_pid) or is_running(new_pid)), what="all processes end")
