"""The dashboard in Chromium, against three managers. The last test destroys the cluster's quorum."""

import asyncio
import re
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from msgspec.structs import replace
from playwright.async_api import expect
from yarl import URL

from scripts.cluster import Cluster, until
from scripts.cluster.dashboard import run_dashboard
from swarmpy.client import ConfigSpec, ContainerSpec, Runtime, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig
from swarmpy.dashboard.time_zones import COOKIE as ZONE_COOKIE
from swarmpy.model.alerts.receivers import ReceiverKind
from swarmpy.model.spec.service_spec import STACK_LABEL, Placement, Schedule
from swarmpy.model.states import Availability, ModeKind
from tests.support.browser import isolated_browser, on_a_phone, terminal_screen

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("chromium"),
    pytest.mark.asyncio(loop_scope="module"),
]

MARKUP = "\"'><img src=x id=injected onerror=alert(1)><script>alert(1)</script>"
FAST = UpdateConfig(parallelism=0, monitor_s=0.1)
STACK = """
x-swarmpy: {{runtime: process}}
services:
  web:
    command: sleep 600
    environment: [MODE={replicas}]
    deploy: {{replicas: {replicas}, update_config: {{monitor: 0.1s}}}}
"""
# In one step, so that the click comes before the pause in typing has ended.
TYPE_AND_CLICK = """([text, selector]) => {
    const input = document.querySelector("#filter input");
    input.value = text;
    input.dispatchEvent(new Event("input", { bubbles: true }));
    document.querySelector(selector).click();
}"""
expect.set_options(timeout=30_000)


def shell_service(name, script, *args, replicas=1, labels=None):
    task = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=("sh", "-c", script, *args)))
    mode = ServiceMode(replicas=replicas)
    return ServiceSpec(name=name, labels=labels or {}, task=task, mode=mode, update=FAST, rollback=FAST)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site():
    async with Cluster(managers=3) as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.managers if node is not leader)
        async with run_dashboard(follower) as (process, link), isolated_browser() as browser:
            page, errors = await browser.new_page(), []
            # Chromium reports violations of the content security policy as console errors.
            page.on("console", lambda message: message.type == "error" and errors.append(message.text))
            page.on("pageerror", errors.append)
            page.on("dialog", errors.append)
            await page.goto(link)
            yield SimpleNamespace(
                cluster=cluster,
                node=follower,
                client=follower.client,
                process=process,
                page=page,
                errors=errors,
                url=str(URL(link).origin()),
            )


@pytest.fixture
def page(site):
    site.errors.clear()
    yield site.page
    assert site.errors == []


def command_line(arguments):
    return re.compile(rf"^swarmpy --state-dir \S+ {arguments}$")


async def confirm(page, button, arguments):
    """Open an action's dialog, check its command, and submit it."""
    await page.get_by_role("button", name=button).click()
    await expect(page.locator("dialog[open] .command code")).to_have_text(command_line(arguments))
    await page.locator("dialog[open] [type=submit]").click()
    await expect(page.locator("dialog[open]")).to_have_count(0)


async def test_find_scale_restart_and_roll_back_a_service(site, page):
    await expect(page.get_by_text("No services yet")).to_be_visible()
    await expect(page).to_have_url(f"{site.url}/")  # without the session key, so that it can be shared
    await site.client.services.create(shell_service("web", "exec sleep 600"))
    await expect(page.get_by_role("row", name="web")).to_contain_text("Healthy")

    await page.keyboard.type("/web")
    await expect(page.locator("#suggestions a")).to_have_count(1)
    await page.keyboard.press("ArrowDown")
    await page.keyboard.press("Enter")
    await expect(page).to_have_title("web · swarmpy")

    await page.get_by_role("button", name="Scale").click()
    await page.keyboard.type("3")
    await expect(page.locator("dialog[open] code")).to_have_text(command_line("service scale web=3"))
    await page.keyboard.press("Enter")
    await expect(page.locator("#ready")).to_have_text("3 of 3")

    await confirm(page, "Roll back", "service rollback web")
    await expect(page.locator("#ready")).to_have_text("1 of 1")
    await confirm(page, "Restart", "service restart web")
    assert (await site.client.services.get("web")).service.spec.task.force_update == 1

    await page.get_by_role("link", name="Placement", exact=True).click()
    await expect(page.locator("#placement tbody tr")).to_have_count(3)
    await page.go_back()
    await site.client.services.scale("web", 2)
    await expect(page.locator("#ready")).to_have_text("2 of 2")


async def test_roll_back_a_stack(site, page, tmp_path):
    services, file = site.client.services, tmp_path / "compose.yaml"
    for replicas in (0, 1):
        file.write_text(STACK.format(replicas=replicas))
        await site.node.cli("stack", "deploy", "-c", str(file), "blog")
    await page.goto(f"{site.url}/stacks")
    await page.get_by_role("link", name="blog", exact=True).click()
    await expect(page.get_by_role("row", name="blog_web")).to_contain_text("Healthy")

    await expect(page.locator("#rollback-stack dt")).to_contain_text(["environment MODE"])
    await confirm(page, "Roll back", "stack rollback blog")

    assert (await services.get("blog_web")).service.spec.mode.replicas == 0
    await services.remove("blog_web")


async def test_change_image(site, page):
    old, new = (f"127.0.0.1:1/app@sha256:{digit * 64}" for digit in "12")  # pinned, so no registry is asked
    task = TaskSpec(container=ContainerSpec(image=old))
    await site.client.services.create(ServiceSpec(name="app", task=task, mode=ServiceMode(replicas=0)))
    await page.goto(f"{site.url}/services")
    await page.get_by_role("link", name="app", exact=True).click()
    await page.get_by_role("button", name="Change image").click()
    await page.get_by_label("Image", exact=True).fill("Not An Image")
    await page.keyboard.press("Enter")
    await expect(page.locator("dialog[open] .form-error")).to_contain_text("Not An Image")
    assert "400" in site.errors.pop()
    await page.get_by_label("Image", exact=True).fill(new)
    await page.keyboard.press("Enter")
    await expect(page.locator("dialog[open] .panel")).to_contain_text("no node runs containers")
    await page.get_by_role("button", name="Update anyway").click()
    await expect(page.locator("#toasts")).to_contain_text("Updating app")
    assert (await site.client.services.get("app")).service.spec.task.container.image == new


async def test_updates_keep_focus_selection_and_dialogs(site, page):
    await site.client.services.create(shell_service("keep-b", "exec sleep 600", replicas=0))
    await page.goto(f"{site.url}/services")
    box, rows = page.get_by_label("Filter by name"), page.locator("tbody tr")
    await box.fill("keep")
    await expect(page).to_have_url(re.compile(r"\?q=keep$"))
    await expect(rows).to_have_count(1)
    await site.client.services.create(shell_service("keep-a", "exec sleep 600", replicas=0))
    await expect(rows).to_have_count(2)
    await expect(box).to_be_focused()
    await expect(box).to_have_value("keep")

    await page.evaluate("getSelection().selectAllChildren(document.querySelector('tbody tr:last-child a'))")
    await site.client.services.remove("keep-a")
    await expect(rows).to_have_count(1)
    assert await page.evaluate("getSelection().toString()") == "keep-b"

    await page.get_by_role("link", name="keep-b", exact=True).click()
    await page.get_by_role("button", name="Scale").click()
    await page.keyboard.type("7")
    await site.client.services.scale("keep-b", 1)
    await expect(page.locator("#ready")).to_have_text("1 of 1")
    await expect(page.get_by_label("Replicas")).to_have_value("7")
    await expect(page.get_by_label("Replicas")).to_be_focused()


async def test_logs_follow_search_and_outlive_their_service(site, page, tmp_path):
    log = tmp_path / "log"
    log.write_text("\x1b[31mapple\x1b[0m\nbanana\n")
    service = await site.client.services.create(shell_service("logger", 'exec tail -f "$0"', str(log)))
    await site.client.converge(service.service)
    await page.goto(f"{site.url}/services/logger?tab=logs")
    lines = page.locator("#log > div > :last-child")
    await expect(lines).to_have_text(["apple", "banana"])
    await expect(page.locator("#log .fg-1")).to_have_text("apple")
    await expect(page.get_by_label("Follow")).to_be_visible()
    await page.get_by_label("Search the logs").fill("APP")
    await expect(lines).to_have_text(["apple"])
    with log.open("a") as file:
        file.write("cherry\npineapple\n")
    await expect(lines).to_have_text(["apple", "pineapple"])
    await page.get_by_role("link", name="Context").last.click()
    await expect(lines).to_have_text(["apple", "banana", "cherry", "pineapple"])
    await expect(page.locator("#log .at-moment")).to_contain_text("pineapple")
    await page.get_by_label("Only stderr").check()
    await expect(lines).to_have_count(0)

    await site.client.services.remove("logger")
    await page.goto(f"{site.url}/logs?service=logger&q=an")
    await expect(lines).to_have_text(["banana"])
    async with page.expect_download() as download:
        await page.evaluate(TYPE_AND_CLICK, ["cherry", "#download button"])
    (saved,) = (await (await download.value).path()).read_text().splitlines()
    assert saved.endswith(" | cherry")
    await page.evaluate(TYPE_AND_CLICK, ["pine", ".choices a:last-child"])
    await expect(page).to_have_url(re.compile("q=pine&since=7d"))


async def test_logs_recover_when_a_node_returns(site, page):
    leader = await site.cluster.leader()
    away = next(node for node in site.cluster.managers if node not in (leader, site.node))
    spec = shell_service("away", "echo hello; exec sleep 600")
    spec = replace(spec, task=replace(spec.task, placement=Placement((f"node.hostname=={away.name}",))))
    await site.client.converge((await site.client.services.create(spec)).service)
    await page.goto(f"{site.url}/logs?service=away")
    await expect(page.locator("#log")).to_contain_text("hello")
    away.power_off()
    await page.reload()
    await expect(page.locator("#log-notices")).to_contain_text(f"node {away.name}")
    away.start()
    await expect(page.locator("#log")).to_contain_text("hello")
    await expect(page.locator("#log-notices")).to_be_empty()
    await site.client.services.remove("away")


async def test_edit_environment_with_a_preview(site, page):
    await site.client.services.create(shell_service("edited", "exec sleep 600", replicas=0))
    await page.goto(f"{site.url}/services/edited?tab=environment&values=shown")
    await page.get_by_role("button", name="Edit").click()
    await page.get_by_label("Variables").fill("MODE=slow")
    await page.get_by_role("button", name="Preview").click()
    await expect(page.locator(".diff ins")).to_have_text("slow")
    await page.get_by_label("Variables").fill(f'# a comment\nMODE="{MARKUP[1:]}"')
    await page.keyboard.press("Escape")

    def change(spec):
        container = replace(spec.task.container, env=("OTHER=theirs",))
        return replace(spec, mode=ServiceMode(replicas=1), task=replace(spec.task, container=container))

    await site.client.services.modify("edited", change)
    await expect(page.locator("#environment dd")).to_have_text("theirs")
    for label in ("Hide values", "Show values"):  # the draft is kept
        await page.get_by_role("link", name=label).click()
        await expect(page.get_by_role("link", name=label)).to_have_attribute("aria-current", "true")
    await page.get_by_role("button", name="Edit").click()
    await page.get_by_role("button", name="Preview").click()
    await expect(page.locator("dialog[open] .panel")).to_contain_text("has changed since you opened")
    await page.get_by_role("button", name="Apply").click()
    await expect(page.locator("#environment dd")).to_have_text(["theirs", MARKUP[1:]])

    await page.get_by_role("button", name="Roll back").click()
    await expect(page.locator("dialog[open] .changes")).to_have_text(re.compile(r"environment MODE\s+set → not set"))
    await page.goto(f"{site.url}/services/edited?tab=history&version=1")
    await expect(page.locator("#comparison")).to_contain_text("environment OTHER")
    await page.get_by_role("button", name="Roll back to version 1").click()
    await expect(page.locator("dialog[open] .changes dt")).to_have_text(["environment MODE", "environment OTHER"])
    await expect(page.locator("dialog[open] [type=submit]")).to_be_enabled()  # once its warnings have arrived
    await expect(page.locator("dialog[open] .form-error")).to_be_empty()
    await site.client.services.remove("edited")


async def test_forms_name_their_fields_in_errors_and_warn_first(site, page):
    await site.client.services.create(shell_service("tuned", "exec sleep 600", replicas=0))
    await page.goto(f"{site.url}/services/tuned?tab=configuration")
    for label, value in (("Memory limit", "lots"), ("Reserved memory", "1"), ("Placement constraints", "a")):
        await page.get_by_role("button", name="Edit").click()
        await page.get_by_label(label).fill(value)
        await page.get_by_role("button", name="Preview").click()
        await expect(page.locator("dialog[open] .form-error")).to_contain_text(f"“{label}")
        assert "400" in site.errors.pop()
        await page.get_by_role("button", name="Cancel").click()

    await page.get_by_role("button", name="Edit").click()
    await page.get_by_label("Reserved CPUs").fill("5000")
    await page.get_by_label("Placement constraints").fill("node.labels.zone==nowhere")
    await page.get_by_role("button", name="Preview").click()
    warnings = ["no node is large enough", "no node meets the constraints"]
    await expect(page.locator("dialog[open] .panel .banner")).to_contain_text(warnings)
    await page.get_by_role("button", name="Apply").click()

    await page.get_by_role("button", name="Scale").click()
    await page.keyboard.type("100000\n")
    await expect(page.locator("dialog[open] .form-error")).to_contain_text("scale it to at most 1000")
    assert "400" in site.errors.pop()
    await page.get_by_role("button", name="Cancel").click()
    await site.client.services.remove("tuned")


async def test_a_jobs_next_run_fits_on_a_phone(site, page):
    mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, schedule=Schedule("0 0 1 1 *"))
    task = shell_service("", "true").task
    await site.client.services.create(ServiceSpec(name="yearly-database-report", task=task, mode=mode))
    async with on_a_phone(page):
        await page.goto(f"{site.url}/jobs")
        await expect(page.locator("[data-label='Next run']")).to_be_in_viewport(ratio=1)
    await site.client.services.remove("yearly-database-report")


async def test_a_receiver_shows_the_result_of_its_test(site, page):
    statuses = [500, 200]

    async def respond(request):
        return web.Response(status=statuses[0])

    async with RawTestServer(respond) as hook:
        await site.client.alerts.add(str(hook.make_url("/")), ReceiverKind.JSON, name="chat", stacks=["none"])
        await page.goto(f"{site.url}/alerts")
        row = page.locator("#receivers").get_by_role("row", name="chat")
        await row.get_by_role("button", name="Test").click()
        await page.get_by_role("button", name="Send").click()
        await expect(row).to_contain_text("Failing")
        assert "400" in site.errors.pop()
        del statuses[0]
        await page.get_by_role("button", name="Send").click()
        await expect(row).to_contain_text("Delivered")
        await site.client.alerts.remove("chat")


@pytest.mark.needs("xterm.js")
async def test_terminal_survives_updates_and_ends_with_the_page(site, page):
    service = await site.client.services.create(shell_service("shell", "exec sleep 600"))
    await site.client.converge(service.service)
    await page.goto(f"{site.url}/services/shell?tab=terminal")
    await page.get_by_role("link", name="shell.1", exact=True).click()
    screen = await terminal_screen(page)
    await page.keyboard.type("kept=$((6*7)); echo pid=$$.\n")
    await expect(screen).to_contain_text(re.compile(r"pid=\d+\."))
    pid = int(re.search(r"pid=(\d+)", await screen.inner_text())[1])

    await site.client.services.scale("shell", 2)
    await expect(page.locator("#ready")).to_have_text("2 of 2")
    await page.keyboard.type("echo answer=$kept\n")
    await expect(screen).to_contain_text("answer=42")
    await page.keyboard.type("word=größeö")
    await page.keyboard.press("Backspace")
    await page.keyboard.type('; echo "<$word>"\n')
    await expect(screen).to_contain_text("<größe>")

    async def has_ended():
        return not await asyncio.to_thread(Path(f"/proc/{pid}").exists)

    await page.get_by_role("link", name="Close", exact=True).click()
    await until(has_ended, what="the shell has ended")

    await page.get_by_role("link", name="shell.2", exact=True).click()
    await terminal_screen(page)
    await site.client.services.restart("shell")
    await expect(page.locator("#task-stopped")).to_be_visible()
    await expect(page.locator("iframe")).to_have_count(0)
    await expect(page.locator("#terminal .chips a")).to_have_text(["shell.1", "shell.2"])


async def test_drain_asks_first_and_activate_undoes_it(site, page, tmp_path):
    async def availability():
        return (await site.client.nodes.get("node3")).spec.availability

    spec = shell_service("pinned", 'trap "" TERM; until [ -e "$0" ]; do sleep 0.2; done', str(tmp_path / "stop"))
    container = replace(spec.task.container, stop_grace_period_s=120)
    spec = replace(spec, task=replace(spec.task, container=container, placement=Placement(("node.hostname==node3",))))
    await site.client.converge((await site.client.services.create(spec)).service)
    await page.goto(f"{site.url}/nodes")
    await expect(page.locator("#raft tbody tr")).to_have_count(3)
    await page.locator("#map").get_by_role("link", name="node3", exact=True).click()
    await page.get_by_role("button", name="Drain").click()
    await expect(page.locator("dialog[open] .panel")).to_contain_text("pinned")
    await page.keyboard.press("Enter")  # Cancel has the focus
    assert await availability() is Availability.ACTIVE
    await confirm(page, "Drain", "node update --availability drain node3")
    await expect(page.locator("#operation-drain")).to_contain_text("waits for")
    await expect(page.locator("h1 .badge")).to_have_text("Draining")
    (tmp_path / "stop").touch()
    await expect(page.locator("h1 .badge")).to_have_text("Drained")
    await site.client.services.remove("pinned")
    assert await availability() is Availability.DRAIN
    await confirm(page, "Activate", "node update --availability active node3")
    assert await availability() is Availability.ACTIVE


async def test_markup_is_shown_as_text(site, page):
    labels = {MARKUP.replace("=", ""): MARKUP, STACK_LABEL: MARKUP}
    node = await site.client.nodes.get("node1")
    await site.client.nodes.update(node, replace(node.spec, labels=labels))
    await site.client.configs.create(ConfigSpec(name="page", labels=labels, data=MARKUP.encode()))
    await page.goto(site.url)
    await site.client.services.create(shell_service("markup", 'echo "$0" >&2; exit 1', MARKUP, labels=labels))
    await expect(page.locator("#issues")).to_contain_text(MARKUP)
    assert await page.locator("#injected").count() == 0

    service = "/services/markup"
    for path in (
        *(f"{service}?show=all", f"{service}?tab=logs&q=script", f"{service}?tab=configuration", "/events"),
        *("/stacks", f"/stacks/{quote(MARKUP, safe='')}", "/nodes/node1", "/configs/page"),
        f"/search?q={quote(MARKUP)}",
    ):
        await page.goto(site.url + path)
        await expect(page.locator("#log" if "logs" in path else "main")).to_contain_text(MARKUP)
        assert await page.locator("#injected").count() == 0, path
    await page.get_by_label("Search the cluster").fill("onerror")
    await expect(page.locator("#suggestions")).to_contain_text(MARKUP)
    await site.client.services.remove("markup")


async def test_another_local_server_gets_a_useless_cookie(site, page):
    await site.client.configs.create(ConfigSpec(name="settings", data=b"password=hunter2"))
    cookies = []

    async def remember(request):
        cookies.append(request.headers.get("Cookie", ""))
        # Without an icon, the browser would request one, perhaps after this server has stopped.
        return web.Response(text='<link rel="icon" href="data:,">another program', content_type="text/html")

    async with RawTestServer(remember) as other, aiohttp.ClientSession(site.url) as http:
        await page.goto(f"{site.url}/configs/settings")
        await expect(page.locator("main")).to_contain_text("hunter2")
        await page.goto(str(other.make_url("/")))
        assert "swarmpy_session" in cookies[0]
        assert await page.evaluate("localStorage.length") == 0
        async with http.get("/configs/settings", headers={"Cookie": cookies[0]}) as response:
            assert "hunter2" not in await response.text()
        await page.go_back()
        await expect(page.locator("main")).to_contain_text("hunter2")


async def test_policy_blocks_inline_scripts(site, page):
    await page.goto(site.url)
    await expect(page.locator("main")).to_be_visible()
    async with page.expect_console_message(lambda message: "Content Security Policy" in message.text):
        await page.evaluate("document.body.append(Object.assign(document.createElement('script'), {text: 'ran = 1'}))")
    assert await page.evaluate("window.ran") is None
    assert await page.evaluate("document.cookie.split('; ').map((one) => one.split('=')[0])") == [ZONE_COOKIE]
    site.errors.clear()


async def test_page_survives_a_leader_change_and_reports_stale_data(site, page):
    await page.goto(f"{site.url}/nodes")
    leader = await site.cluster.leader()
    assert leader is not site.node
    leader.power_off()
    await expect(page.locator("#raft").get_by_role("row", name=leader.name)).to_contain_text("Unreachable")
    await site.client.services.create(shell_service("after", "exec sleep 600"))
    await expect(page.locator("#map")).to_contain_text("after.1")
    await expect(page.locator("#freshness")).to_have_text("Live")

    next(node for node in site.cluster.managers if node not in (leader, site.node)).power_off()
    await expect(page.locator("#stale")).to_contain_text("no leader")
    await expect(page.locator("#map")).to_contain_text("after.1")

    site.process.terminate()
    await expect(page.locator("#offline")).to_be_visible()
    assert await site.process.wait() == 0
    await page.close()
    site.errors[:] = [error for error in site.errors if "WebSocket connection" not in str(error)]
