"""Route options from stack files: a site without a proxy of its own, and the manual's oauth2-proxy in Chromium."""

import asyncio
import io
import json
import re
import ssl
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio
from playwright.async_api import expect

from scripts.cluster import ROOT, Cluster, until
from swarmpy.compose.files.tree import parse
from tests.support import needs
from tests.support.browser import isolated_browser
from tests.support.ports import free_port
from tests.support.swarm import is_listening

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]

HTTP_PORT, HTTPS_PORT = 8080, 8443
APP = {
    "deploy": {"update_config": {"monitor": "100ms"}},
    "command": [sys.executable, str(Path(__file__).with_name("route_options_app.py"))],
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node():
    async with Cluster(managers=1) as cluster:
        await cluster.manager.cli(
            "swarm", "update", f"--route-http-port={HTTP_PORT}", f"--route-https-port={HTTPS_PORT}"
        )
        yield cluster.manager


def routed(*routes):
    return APP | {"x-swarmpy": {"routes": routes}}


async def deploy(node, stack, **document):
    text = json.dumps({"x-swarmpy": {"runtime": "process"}, **document})
    result = await node.cli("stack", "deploy", "-c", "-", stack, stdin=text.encode())
    assert "Warning" not in result.err


async def test_a_site_needs_no_proxy_of_its_own(node):
    site = {"host": "shop.test", "port": 80, "tls": "internal", "compress": True, "error_page": "sorry"}
    site["response_headers"] = {"X-Frame-Options": "DENY", "Server": None}
    api = site | {"path": "/api", "strip_prefix": True, "request_headers": {"X-Site": "shop"}}
    services = {
        "web": routed(site | {"redirects": ["/blog/* https://blog.test/* 301"]}),
        "api": routed(
            api,
            site | {"path": "/login", "rate_limit": "2/h"},
            site | {"path": "/admin", "forward_auth": "auth:80/check"},
        ),
        "auth": APP | {"expose": [80]},
    }
    await deploy(node, "shop", services=services, configs={"sorry": {"content": "<h1>Sorry</h1>\n"}})
    tls = {
        "ssl": ssl.create_default_context(cadata=(await node.cli("route", "ca")).out),
        "server_hostname": "shop.test",
    }
    async with aiohttp.ClientSession(f"https://{node.address}:{HTTPS_PORT}", headers={"Host": "shop.test"}) as http:

        async def request(path, method="GET", **options):
            async with http.request(method, path, allow_redirects=False, **tls, **options) as response:
                return response.status, response.headers, await response.text()

        status, headers, _ = await request("/orders/7")
        assert (status, headers["content-encoding"], headers["x-frame-options"]) == (200, "gzip", "DENY")
        assert "server" not in headers
        assert (await request("/blog/a"))[1]["location"] == "https://blog.test/a"
        seen = json.loads((await request("/api/files", "POST", data=io.BytesIO(b"x" * 5_000_000)))[2])
        assert (seen["path"], seen["bytes"], seen["headers"]["x-site"]) == ("/files", 5_000_000, "shop")
        async with http.ws_connect("/api/socket", **tls) as socket:
            await socket.send_str("hello")
            assert await socket.receive_str() == "hello"
        assert [(await request("/login"))[0] for _ in range(2)] == [200, 200]
        assert (await request("/login"))[::2] == (429, "<h1>Sorry</h1>\n")
        assert (await request("/admin"))[0] == 401
        seen = json.loads((await request("/admin", headers={"X-Api-Key": "ann"}))[2])
        assert seen["headers"]["remote-user"] == "ann"

        before = {task.id for task in await node.client.tasks.list()}, node.pid("haproxy")
        services["web"] = routed(site | {"maintenance": True})
        await deploy(node, "shop", services=services, configs={"sorry": {"content": "<h1>Soon</h1>\n"}})

        async def shows_the_new_page():
            return (await request("/"))[::2] == (503, "<h1>Soon</h1>\n")

        await until(shows_the_new_page, what="the site is in maintenance")
        assert ({task.id for task in await node.client.tasks.list()}, node.pid("haproxy")) == before

    await node.cli("service", "rm", "shop_auth")
    assert "shop_auth does not exist" in (await node.cli("route", "explain", "shop.test/admin", check=False)).out
    await node.cli("stack", "rm", "shop")


def recipe():
    """Return the manual's environment for oauth2-proxy, its route, and the route of a tool."""
    section = (ROOT / "examples/logins/README.md").read_text().partition("## oauth2-proxy")[2]
    blocks = re.findall(r"```yaml\n(.*?)```", section, re.DOTALL)[:2]
    login, tool = (next(iter(parse(text, "manual").mapping["services"].mapping.values())).mapping for text in blocks)
    environment = {name: node.value for name, node in login["environment"].mapping.items()}
    return environment, *(keys["x-swarmpy"].mapping["routes"].items[0].value for keys in (login, tool))


@pytest.mark.needs("chromium", "oauth2-proxy")
async def test_one_login_at_oauth2_proxy_serves_two_tools(node):
    (environment, login_route, tool_route), port = recipe(), free_port()
    environment |= {
        "OAUTH2_PROXY_OIDC_ISSUER_URL": f"http://127.0.0.1:{port}",
        "OAUTH2_PROXY_CLIENT_SECRET": "secret",
        "OAUTH2_PROXY_COOKIE_SECRET": "0123456789abcdef" * 2,
        "OAUTH2_PROXY_REDIRECT_URL": f"https://login.example.com:{HTTPS_PORT}/oauth2/callback",
    }
    command = ["sh", "-c", f"exec {needs.locate('oauth2-proxy')} --http-address=$$SWARMPY_NODE_ADDR:$$PORT"]
    claims = json.dumps({"sub": "anna", "email": "anna@example.com", "email_verified": True, "groups": ["staff"]})
    provider = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "oidc_provider_mock", f"--port={port}", f"--user-claims={claims}"
    )
    async with AsyncExitStack() as stack:
        stack.push_async_callback(provider.wait)
        stack.callback(provider.kill)
        tools = {name: routed(f"{tool_route.replace('grafana', name)},tls=internal") for name in ("grafana", "wiki")}
        for group in ("staff", "admins"):
            tools[group] = routed(f"{tool_route.replace('grafana', group)}/?allowed_groups={group},tls=internal")
        await until(lambda: asyncio.to_thread(is_listening, "127.0.0.1", port), what="the provider listens")
        login = routed(f"{login_route},tls=internal") | {"command": command, "environment": environment}
        await deploy(node, "sso", services={"login": login})
        await deploy(node, "tools", services=tools)
        hosts = {f"{name}.example.com": node.address for name in ("login", *tools)}
        browser = await stack.enter_async_context(isolated_browser(hosts, trusts_any_certificate=True))
        page = await browser.new_page()
        await page.set_extra_http_headers({"X-Auth-Request-Email": "boss@example.com"})
        await page.goto(first := f"https://grafana.example.com:{HTTPS_PORT}/d/home?from=now")
        second_tab = await page.context.new_page()
        await second_tab.goto(f"https://wiki.example.com:{HTTPS_PORT}/")  # starts another login
        await page.get_by_role("button", name="anna").click()
        await expect(page).to_have_url(first, timeout=30_000)
        for url in (first, f"https://wiki.example.com:{HTTPS_PORT}/"):
            response = await page.goto(url)
            assert response.request.redirected_from is None
            assert (await response.json())["headers"]["x-auth-request-email"] == "anna@example.com"
        for group, status in (("staff", 200), ("admins", 403)):
            url = f"https://{group}.example.com:{HTTPS_PORT}/?allowed_groups=staff"  # a client cannot choose the group
            assert (await page.goto(url)).status == status
