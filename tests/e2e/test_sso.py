"""Single sign-on against a real provider process, in Chromium: the CLI, a CI job, and the dashboard on its route."""

import asyncio
import json
import os
import shlex
import socket
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import aiohttp
import pytest
import pytest_asyncio
from msgspec.structs import replace
from playwright.async_api import expect
from yarl import URL

from scripts.cluster import command_line
from swarmpy.dashboard.rendering import XTERM_FILE
from swarmpy.dashboard.shared.commands import DEFAULT_USER
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.networking.route import EdgeSpec
from swarmpy.model.spec.service_spec import Resources
from swarmpy.model.states import NodeRole
from swarmpy.util.addresses import USER_PORT
from tests.support.browser import isolated_browser, terminal_screen
from tests.support.ports import free_port
from tests.support.swarm import Swarm, process_spec
from tests.support.users import grant, in_stack

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("chromium", "haproxy"),
    pytest.mark.asyncio(loop_scope="module"),
]

HOST, HTTP_PORT, HTTPS_PORT = "swarm.test", 8080, 8443
SITE = f"https://{HOST}:{HTTPS_PORT}"
PEOPLE = (
    {"sub": "anna", "email": "anna@acme.test", "email_verified": True, "groups": ["devs"]},
    {"sub": "eve", "groups": ["guests"]},
    {"sub": "job", "repository": "acme/shop", "ref": "refs/heads/main"},
)
expect.set_options(timeout=30_000)


@asynccontextmanager
async def started(*args, **options):
    process = await asyncio.create_subprocess_exec(sys.executable, "-m", *args, **options)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def team():
    port, swarm = free_port(), Swarm(1)
    edge = EdgeSpec(http_port=HTTP_PORT, https_port=HTTPS_PORT)
    swarm.spec = replace(swarm.spec, edge=edge, access=AccessSpec(port=USER_PORT))
    users = [f"--user-claims={json.dumps(one)}" for one in PEOPLE]
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(started("oidc_provider_mock", f"--port={port}", "--require-nonce=true", *users))
        await stack.enter_async_context(swarm)
        follower = await swarm.add("follower")
        await swarm.join([follower], NodeRole.MANAGER)
        for name in ("shop", "blog"):
            await swarm.create(in_stack(name, process_spec("web", "sh", "-c", "echo hello; exec sleep 1000")))
        await swarm.until(lambda: is_listening(port), what="the provider listens")
        issuer, cli = f"http://127.0.0.1:{port}", follower.cli
        added = await cli(
            "sso", "add", "--client-id=swarm", "--client-secret-file=-", "acme", issuer, stdin=b"secret\n"
        )
        await cli("sso", "grant", "--group=devs", "--role=deployer", "--stack=shop", "--allow=process,managers", "acme")
        hosts = {HOST: follower.address}
        browser = await stack.enter_async_context(isolated_browser(hosts, trusts_any_certificate=True))
        yield SimpleNamespace(swarm=swarm, node=follower, issuer=issuer, digest=added.err.split()[-1], browser=browser)


async def remote(environ, line, *, status=0):
    done = await command_line.run(shlex.split(line), environ)
    assert done.status == status, done.err
    return done.out + done.err if status else done.out


async def cli_login(page, environ, person, *options):
    command = ("swarmpy", "user", "login", "--no-browser", "--port=0", *options)
    async with started(*command, env=environ, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE) as login:
        assert b"open this link" in (line := await login.stderr.readline()), line
        await page.goto((await login.stderr.readline()).decode())
        await page.get_by_role("button", name=person).click()
        await expect(page.locator("pre")).to_contain_text("log")
        return b"".join(await login.communicate()).decode()


async def test_a_person_logs_in_from_the_cli(team, tmp_path):
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "SWARMPY_CONTEXT": "prod"}
    await remote(environ, f"context create prod tcp://{team.node.address}")
    assert "user login" in await remote(environ, "whoami", status=1)
    page = await team.browser.new_page()
    assert "Logged in as anna@acme.test" in await cli_login(page, environ, "anna", f"--root-digest={team.digest}")
    stored = tmp_path / ".config/swarmpy/contexts/prod.session"
    assert stored.stat().st_mode & 0o777 == 0o600
    assert await remote(environ, "service ls --format {{.Name}}") == "shop_web\n"

    async with started("swarmpy", "dashboard", "--port=0", env=environ, stdout=asyncio.subprocess.PIPE) as dashboard:
        await page.goto((await dashboard.stdout.readline()).decode())
        await expect(page.get_by_role("row", name="shop_web")).to_be_visible()
        await expect(page.locator("#identity")).to_have_text("sso:anna@acme.test")
        stolen = environ | {"SWARMPY_TOKEN": stored.read_text()}
        await remote(environ, "user logout")
        assert await dashboard.wait() == 1
    assert not stored.exists()
    assert "revoked" in await remote(stolen, "whoami", status=1)
    assert "no rule matches its groups ('guests')" in await cli_login(page, environ, "eve")
    await page.close()


async def test_a_job_exchanges_its_jwt(team):
    await team.node.cli("sso", "add", "--ci-audience=deploy", "ci", team.issuer)
    await team.node.cli("sso", "grant", "--claim=repository=acme/shop", "--role=operator", "--stack=shop", "ci")
    client = {"client_id": "deploy", "redirect_uri": "http://localhost/"}
    async with aiohttp.ClientSession(team.issuer) as http:
        query = client | {"response_type": "code", "scope": "openid", "nonce": "1"}
        async with http.post("/oauth2/authorize", params=query, data={"sub": "job"}, allow_redirects=False) as response:
            form = {"grant_type": "authorization_code", "code": URL(response.headers["Location"]).query["code"]}
        async with http.post("/oauth2/token", data=client | form | {"client_secret": "any"}) as response:
            jwt = (await response.json())["id_token"]
    environ = {"PATH": os.environ["PATH"], "SWARMPY_HOST": team.node.address, "SWARMPY_ROOT_DIGEST": team.digest}
    environ["SWARMPY_TOKEN"] = await remote(environ | {"SWARMPY_JWT": jwt}, "token exchange")
    await remote(environ, "service scale -d shop_web=1")
    assert "sso:ci/job" in await remote(environ, "whoami")
    await team.node.cli("sso", "revoke", "--claim=repository=acme/shop", "ci")
    assert "has ended" in await remote(environ, "whoami", status=1)


async def test_the_shared_dashboard_serves_each_user_their_own_view(team):
    user = DEFAULT_USER if os.geteuid() == 0 else ""
    published = await team.node.cli("dashboard", "publish", f"--user={user}", f"{HOST},tls=internal")
    assert published.out.splitlines()[-1] == SITE

    async def is_served():
        async with aiohttp.ClientSession() as http:
            url, headers = f"https://{team.node.address}:{HTTPS_PORT}/", {"Host": f"{HOST}:{HTTPS_PORT}"}
            try:
                async with http.get(url, headers=headers, ssl=False, server_hostname=HOST) as response:
                    return response.status == 401
            except aiohttp.ClientError:
                return False

    await team.swarm.until(is_served, what="the route serves the dashboard")
    anna = await team.browser.new_page()
    await anna.goto(f"{SITE}/services")
    await anna.get_by_role("link", name="Use single sign-on").click()
    await anna.get_by_role("button", name="anna").click()
    await expect(anna.locator("tbody tr")).to_have_count(1)
    await anna.get_by_role("link", name="shop_web", exact=True).click()
    await anna.get_by_role("button", name="Restart").click()
    await anna.locator("dialog[open] [type=submit]").click()
    await anna.get_by_role("link", name="History", exact=True).click()
    await expect(anna.locator("#version-2")).to_contain_text("sso:anna@acme.test")
    await team.swarm.client.converge((await team.swarm.client.services.get("shop_web")).service)
    await anna.locator("#tabs").get_by_role("link", name="Logs", exact=True).click()
    await expect(anna.locator("#log")).to_contain_text("hello")
    pages = [anna]
    if XTERM_FILE.exists():
        (task,) = await team.swarm.running("shop_web", 1)
        pages.append(shell := await team.browser.new_page())
        await shell.goto(f"{SITE}/services/shop_web?tab=terminal&task={task.id}")
        await terminal_screen(shell)

    admin = await team.browser.browser.new_page(ignore_https_errors=True)
    await admin.goto(f"{SITE}/audit")
    await admin.get_by_label("paste a token").fill(
        (await team.swarm.client.tokens.create("boss", grants=[grant("admin")])).text
    )
    await admin.get_by_role("button", name="Sign in").click()
    await expect(admin.get_by_role("row", name="RestartService").first).to_contain_text("sso:anna@acme.test")
    await admin.get_by_role("link", name="Tokens", exact=True).click()
    await admin.get_by_role("row", name="anna").get_by_role("button", name="Revoke").click()
    await admin.locator("dialog[open] [type=submit]").click()
    for page in pages:
        await expect(page).to_have_title("Sign in · swarmpy")
    await admin.get_by_role("button", name="Sign out").click()
    await expect(admin).to_have_title("Sign in · swarmpy")
    await assert_an_operator_is_warned_first(team.swarm.client, admin)


async def assert_an_operator_is_warned_first(client, page):
    spec = in_stack("shop", process_spec("large", "true", replicas=0))
    await client.services.create(replace(spec, task=replace(spec.task, reservations=Resources(memory_bytes=2**50))))
    token = await client.tokens.create("ops", grants=[grant("operator", "shop")])
    await page.goto(f"{SITE}/services/shop_large")
    await page.get_by_label("paste a token").fill(token.text)
    await page.get_by_role("button", name="Sign in").click()
    await page.get_by_role("button", name="Scale").click()
    await page.keyboard.type("2\n")
    await expect(page.locator("dialog[open] .panel")).to_contain_text("no node is large enough")
    assert (await client.services.get("shop_large")).service.spec.mode.replicas == 0
    await page.get_by_role("button", name="Scale anyway").click()
    await expect(page.locator("#ready")).to_have_text("0 of 2")
    for button in ("Roll back", "Restart"):
        before = (await client.services.get("shop_large")).service.spec
        await page.get_by_role("button", name=button, exact=True).click()
        await expect(page.locator("dialog[open] .panel")).to_contain_text("no node is large enough")
        assert (await client.services.get("shop_large")).service.spec == before
        await page.get_by_role("button", name=f"{button} anyway").click()
        await expect(page.locator("dialog[open]")).to_have_count(0)
        assert (await client.services.get("shop_large")).service.spec != before
    await client.services.remove("shop_large")


async def test_the_first_request_to_an_issuer_imports_aiohttp_off_the_event_loop():
    script = """
import asyncio, contextlib, sys, threading
from swarmpy.errors import SwarmError
from swarmpy.manager.access.sso.http import IssuerRequest, send_request

class Finder:
    def find_spec(self, name, path, target=None):
        if name == "aiohttp":
            print("main" if threading.current_thread() is threading.main_thread() else "other")

sys.meta_path.insert(0, Finder())
with contextlib.suppress(SwarmError):
    asyncio.run(send_request({}, IssuerRequest(sys.argv[1], "")))
"""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        command = [sys.executable, "-c", script, url]
        assert await asyncio.to_thread(subprocess.check_output, command, text=True, timeout=60) == "other\n"
