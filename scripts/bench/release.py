"""Failed requests during canary and blue-green rollouts, and the time to roll back a version that answers 500.

    python -m scripts.bench release [--only failures|bad] [--requests 200000] [--seconds 60]

nginx tasks serve a route and an HTTP port on three nodes. `failures` repeats each operation while wrk loads both, until
enough requests were sent. `bad` sends 100 requests a second to each of two services, one through its route and one
through its port, and rolls out a version that passes its health check with a 5 % canary. Needs wrk, nginx and haproxy.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import os
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

import aiohttp
from msgspec.structs import replace

from scripts.bench.processes import require
from scripts.bench.report import print_table, report
from scripts.bench.routes import NGINX
from scripts.cluster import Cluster, until
from swarmpy.client import Client, TaskFilter
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import Runtime
from swarmpy.model.workload.rollout_progress import rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.service import Service

TARGET, PUBLISHED, HTTP_PORT, HTTPS_PORT = 8000, 8001, 8080, 8443
REPLICAS: Final = 3
REQUESTS_PER_S: Final = 100
TIMEOUT_S: Final = 90.0
CANARY: Final = RolloutPolicy(canary_tasks=1, canary_weight=0.05, max_error_ratio=0.02)
BLUE_GREEN: Final = RolloutPolicy(canary_ratio=1, max_error_ratio=0.02)
SERVER: Final = NGINX.replace(
    'return 200 "hello";', 'location = /healthz { return 200; } location / { return $STATUS "hi"; }'
)
_versions = itertools.count(1)


def new_template(status: int = 200) -> TaskSpec:
    env = (f"VERSION={next(_versions)}", f"STATUS={status}", f"PATH={os.environ['PATH']}")
    check = Healthcheck(test=("HTTP", f":{TARGET}/healthz"), interval_s=1.0, start_interval_s=0.1, start_period_s=5.0)
    container = ContainerSpec(command=("sh", "-c", SERVER), env=env, readiness=check)
    return TaskSpec(runtime=Runtime.PROCESS, container=container)


async def create(cluster: Cluster, name: str, published: int) -> None:
    """Create a service with the route `<name>.test`, and wait until all nodes serve it."""
    spec = ServiceSpec(
        name=name,
        task=new_template(),
        mode=ServiceMode(replicas=REPLICAS),
        update=UpdateConfig(monitor_s=0.5),
        endpoint=EndpointSpec(ports=(PortSpec(target=TARGET, published=published, app_protocol=AppProtocol.HTTP),)),
        routes=(RouteSpec(host=f"{name}.test", port=TARGET, tls=TlsMode.OFF),),
    )
    await cluster.client.services.create(spec)
    await wait_until_settled(cluster.client, name)
    async with aiohttp.ClientSession() as session:
        for node in cluster.nodes:
            url = f"http://{node.address}:{HTTP_PORT}/"
            await until(partial(succeeds, session, url, name), what=f"{url} serves {name}")


async def succeeds(session: aiohttp.ClientSession, url: str, name: str) -> bool:
    try:
        async with session.get(url, headers={"Host": f"{name}.test"}) as response:
            await response.read()
            return response.status == 200
    except aiohttp.ClientError:
        return False


async def wait_for(client: Client, name: str, is_done: Callable[[Service], bool]) -> Service:
    async def poll() -> Service | None:
        service = (await client.services.get(name)).service
        return service if is_done(service) else None

    return await until(poll, what=f"the rollout of {name} advances", deadline_s=TIMEOUT_S)


async def wait_until_settled(client: Client, name: str) -> None:
    """Wait until no staged rollout is in progress, and exactly the service's replicas are running."""

    async def poll() -> bool:
        service = (await client.services.get(name)).service
        live = [
            task for task in await client.tasks.list(TaskFilter(service_ids=(service.id,))) if not task.state.is_stopped
        ]
        is_complete = len(live) == service.spec.mode.replicas and all(task.is_endpoint for task in live)
        return is_complete and rollout_stage(service) is RolloutStage.NONE

    await until(poll, what=f"{name} has settled", deadline_s=TIMEOUT_S)


async def start_canary(client: Client, policy: RolloutPolicy) -> None:
    await client.services.modify("web", lambda spec: replace(spec, task=new_template(), release=policy))
    await wait_for(client, "web", lambda service: rollout_stage(service) is RolloutStage.AWAITING_PROMOTION)
    await asyncio.sleep(1)  # let the canary take requests


async def promote(client: Client, policy: RolloutPolicy = CANARY) -> None:
    await start_canary(client, policy)
    await client.services.promote("web")


async def abort(client: Client) -> None:
    await start_canary(client, CANARY)
    await client.services.abort("web")


async def scale_up_and_down(client: Client) -> None:
    await client.services.scale("web", 2 * REPLICAS)
    await wait_until_settled(client, "web")
    await client.services.scale("web", REPLICAS)


OPERATIONS: Final[dict[str, Callable[[Client], Awaitable[None]]]] = {
    "promote": promote,
    "abort": abort,
    "blue_green": lambda client: promote(client, BLUE_GREEN),
    "scale": scale_up_and_down,
}


@contextlib.asynccontextmanager
async def wrk(url: str, totals: Counter[str]) -> AsyncIterator[None]:
    """Load `url` over persistent connections, and on exit add the requests and failures to `totals`."""
    options = ("-t1", "-c16", "-d600s", "--timeout", "20s", "-H", "Host: web.test")
    process = await asyncio.create_subprocess_exec("wrk", *options, url, stdout=subprocess.PIPE)
    try:
        yield
    finally:
        process.send_signal(signal.SIGINT)
        output = (await process.communicate())[0].decode()
    errors = " ".join(re.findall(r"(?:Socket errors|Non-2xx or 3xx responses):(.*)", output))
    (requests,) = re.findall(r"(\d+) requests in", output)
    totals.update(requests=int(requests), failed=sum(map(int, re.findall(r"\d+", errors))))


async def measure_failures(cluster: Cluster, args: argparse.Namespace) -> None:
    await create(cluster, "web", PUBLISHED)
    route, port = f"http://{cluster[0].address}:{HTTP_PORT}/", f"http://{cluster[1].address}:{PUBLISHED}/"
    rows = []
    for name in args.operations:
        totals = Counter[str]()
        while totals["requests"] < args.requests:
            async with wrk(route, totals), wrk(port, totals):
                await OPERATIONS[name](cluster.client)
                await wait_until_settled(cluster.client, "web")
            totals["rounds"] += 1
        rows.append((name, totals["rounds"], totals["requests"], totals["failed"]))
        report(f"release_failed_{name}", totals["failed"], None, "requests", of=totals["requests"])
    print_table(("operation", "rounds", "requests", "failed"), rows)


async def count_failures(cluster: Cluster, name: str, port: int, seconds: int) -> int:
    """Send requests to all nodes at a steady rate, whatever the responses are, and return how many failed."""
    urls, started_s = itertools.cycle(f"http://{node.address}:{port}/" for node in cluster.nodes), time.monotonic()
    async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
        sent = []
        for number in range(seconds * REQUESTS_PER_S):
            await asyncio.sleep(started_s + number / REQUESTS_PER_S - time.monotonic())
            sent.append(group.create_task(succeeds(session, next(urls), name)))
    return sum(not request.result() for request in sent)


async def roll_out_bad_version(cluster: Cluster, name: str, port: int, seconds: int) -> None:
    client, started_s = cluster.client, time.monotonic()
    async with asyncio.TaskGroup() as group:
        load = group.create_task(count_failures(cluster, name, port, seconds))
        await client.services.modify(name, lambda spec: replace(spec, task=new_template(500), release=CANARY))
        service = await wait_for(client, name, lambda service: bool(service.release.rollback_reason))
        elapsed_s = time.monotonic() - started_s
    print(service.release.rollback_reason)
    report(f"release_bad_{name}_rollback", elapsed_s, None, "s")
    requests = seconds * REQUESTS_PER_S
    report(f"release_bad_{name}_failed", 100 * load.result() / requests, None, "%", failed=load.result(), of=requests)


async def measure_bad_version(cluster: Cluster, args: argparse.Namespace) -> None:
    await create(cluster, "route", PUBLISHED + 1)
    await create(cluster, "port", PUBLISHED + 2)
    async with asyncio.TaskGroup() as group:
        group.create_task(roll_out_bad_version(cluster, "route", HTTP_PORT, args.seconds))
        group.create_task(roll_out_bad_version(cluster, "port", PUBLISHED + 2, args.seconds))
    print("target: rolled back within 60 s, and under 1 % of a minute's requests failed")


async def run(args: argparse.Namespace) -> None:
    spec = ClusterSpec(edge=EdgeSpec(http_port=HTTP_PORT, https_port=HTTPS_PORT))
    async with Cluster(workers=2, spec=spec) as cluster:
        for name, measure in {"failures": measure_failures, "bad": measure_bad_version}.items():
            if args.only in (None, name):
                await measure(cluster, args)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=200_000, help="minimum requests for each operation")
    parser.add_argument("--operations", nargs="+", choices=OPERATIONS, default=list(OPERATIONS))
    parser.add_argument("--seconds", type=int, default=60, help="duration of the load during the bad rollout")
    parser.add_argument("--only", choices=("failures", "bad"), help="run only one part")
    require({"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy"})
    asyncio.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
