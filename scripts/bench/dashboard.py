"""The dashboard in a large cluster: startup, first view, and the time until a change is visible in Chromium.

    python -m scripts.bench dashboard [--services 1000] [--nodes 300] [--replicas 3] [--rounds 5]

The workers are simulated (`scripts.bench.fleet`). The manager, the dashboard and the browser are real.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from typing import Final

from playwright.async_api import BrowserContext, Page
from yarl import URL

from scripts.bench.idle import cpu_s
from scripts.bench.report import Row, median, print_table, report
from scripts.bench.scale import CALL_TIMEOUT_S, resident_mb, simulated_workers, spread_spec
from scripts.cluster import Cluster
from scripts.cluster.dashboard import open_browser, run_dashboard
from swarmpy.client import Client

FIRST_VIEW_TARGET_S: Final = 1.0
CHANGE_TARGET_S: Final = 0.5
PATHS: Final = ("/", "/services", "/nodes", "/services/service0", "/events")
TABS: Final = 10

_UNTIL_PAINTED: Final = """async (text) => {
    do await new Promise(requestAnimationFrame);
    while (!document.querySelector("main")?.textContent.includes(text));
}"""

_SERVER_SECONDS: Final = """() => {
    const timing = performance.getEntriesByType("resource").find((entry) => entry.initiatorType === "fetch");
    return (timing.responseStart - timing.requestStart) / 1000;
}"""


async def time_view(page: Page, url: str) -> float:
    started_s = time.perf_counter()
    await page.goto(url)
    await page.evaluate(_UNTIL_PAINTED, "")
    return time.perf_counter() - started_s


async def time_change(client: Client, page: Page, replicas: int) -> float:
    """Return the seconds from the start of a scale call until the list of services shows the new count."""
    started_s = time.perf_counter()
    await client.services.scale("service0", replicas)
    await asyncio.wait_for(page.evaluate(_UNTIL_PAINTED, f"/{replicas}"), CALL_TIMEOUT_S)
    return time.perf_counter() - started_s


async def measure_pages(client: Client, browser: BrowserContext, link: str, pid: int, rounds: int) -> list[Row]:
    origin, page = str(URL(link).origin()), await browser.new_page()
    # A user's browser is already running, so its own startup is reported separately.
    blank_s = await time_view(page, "data:text/html,<main>blank</main>")
    cpu_before_s = cpu_s([pid])
    first_s = await time_view(page, link)
    first_cpu_s = cpu_s([pid]) - cpu_before_s
    server_s = await page.evaluate(_SERVER_SECONDS)
    rows: list[Row] = [
        ("a blank page in the new browser", blank_s, blank_s, None),
        ("first view: login and overview", first_s, first_s, FIRST_VIEW_TARGET_S),
        ("  of that, waiting for the page's HTML", server_s, server_s, None),
        ("  the dashboard's CPU time meanwhile", first_cpu_s, first_cpu_s, None),
    ]
    for path in PATHS:
        times = [await time_view(page, origin + path) for _ in range(rounds)]
        rows.append((f"open {path}", median(times), max(times), FIRST_VIEW_TARGET_S))
    report("dashboard_first_view", first_s, None, "s", target=FIRST_VIEW_TARGET_S)
    await page.goto(f"{origin}/services")
    for tabs, first_count in ((1, 20), (TABS, 20 + rounds)):
        while len(browser.pages) < tabs:
            await (await browser.new_page()).goto(origin + PATHS[len(browser.pages) % len(PATHS)])
        times = [await time_change(client, page, first_count + number) for number in range(rounds)]
        rows.append((f"change visible, open tabs: {tabs}", median(times), max(times), CHANGE_TARGET_S))
        report("dashboard_change", median(times), None, "s", tabs=tabs, target=CHANGE_TARGET_S)
    return rows


async def measure(services: int, nodes: int, replicas: int, rounds: int) -> None:
    async with Cluster() as cluster, simulated_workers() as fleet:
        client = cluster.client
        tokens = await client.cluster.join_tokens()
        await fleet.run_command("join", nodes, tokens.tokens.worker, tokens.addr)
        await fleet.run_command("connected")
        for number in range(services):
            await client.services.create(spread_spec(f"service{number}", replicas), timeout_s=CALL_TIMEOUT_S)
        await fleet.run_command("started", services * replicas)
        async with open_browser() as browser:
            started_s = time.perf_counter()
            async with run_dashboard(cluster.manager) as (process, link):
                startup_s = time.perf_counter() - started_s
                rows = await measure_pages(client, browser, link, process.pid, rounds)
                memory_mb = resident_mb(process.pid)
    print_table([f"{services} services, {nodes} nodes", "median s", "max s", "target s"], rows)
    print(f"the command printed its link after {startup_s:.2f} s; resident: {memory_mb:.0f} MB")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--nodes", type=int, default=300)
    parser.add_argument("--replicas", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    asyncio.run(measure(options.services, options.nodes, options.replicas, options.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
