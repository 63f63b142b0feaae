"""Autoscaling: the reaction to tenfold load, failed requests while scaling, and the first request to a service at zero.

    python -m scripts.bench autoscaling [--only surge|churn|wake] [--rounds 5] [--requests 200000]

surge: clients send 20 requests/s, then 200, to a service with a target of 20 per task. The time ends when ten tasks
are ready. churn: the target alternates, so that the autoscaler moves between 2 and 6 tasks under closed-loop load, half
of it through an HTTP port and half through a route. wake: each request goes to another idle service of BusyBox
containers; it needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import sys
import time
from typing import Final

import aiohttp
from msgspec.structs import replace

from scripts.bench.cluster import TaskWatcher
from scripts.bench.containers import IMAGE, prepare_swarmpy
from scripts.bench.load import HttpLoad
from scripts.bench.report import format_cell, median, report
from scripts.bench.update import PORT, web_spec
from scripts.cluster import Cluster, until
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, PortSpec, ServiceMode, ServiceSpec, TaskSpec

ROUTE_PORT: Final = 18000
CLUSTER: Final = ClusterSpec(edge=EdgeSpec(http_port=ROUTE_PORT, https_port=ROUTE_PORT + 1))
BASE_RATE: Final = 20
CLIENTS: Final = 8
HTTPD: Final = ("/bin/sh", "-c", "echo hello > /tmp/index.html; exec busybox httpd -f -p 8000 -h /tmp")


def autoscaled_web(policy: AutoscalingPolicy) -> ServiceSpec:
    return replace(web_spec("web", AppProtocol.HTTP), mode=ServiceMode(replicas=1), autoscaling=policy)


async def wait_for_ready(watcher: TaskWatcher, count: int) -> None:
    """Wait until exactly `count` tasks are left, all of them ready."""

    def is_reached(_: TaskWatcher) -> bool:
        live = [task for task in watcher.tasks.values() if not task.state.is_stopped]
        return len(live) == count and all(task.is_endpoint for task in live)

    await watcher.until(is_reached)


async def get(session: aiohttp.ClientSession, url: str, host: str = "bench") -> None:
    async with session.get(url, headers={"Host": host}, raise_for_status=True) as response:
        await response.read()


async def send_at_rate(url: str, rate: float) -> None:
    """Send requests on a fixed schedule, however slowly they are answered, until cancelled."""
    started_s = time.monotonic()
    async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
        for number in itertools.count():
            await asyncio.sleep(max(0.0, started_s + number / rate - time.monotonic()))
            group.create_task(get(session, url))


async def surge(args: argparse.Namespace) -> None:
    async with Cluster(workers=2) as cluster:
        spec = autoscaled_web(AutoscalingPolicy(max_replicas=10, requests_per_s=BASE_RATE))
        service, url = (await cluster.client.services.create(spec)).service, f"http://{cluster[1].address}:{PORT}/"
        async with TaskWatcher(cluster.client, service) as watcher, asyncio.TaskGroup() as group:
            await wait_for_ready(watcher, 1)
            senders = [group.create_task(send_at_rate(url, BASE_RATE))]
            await asyncio.sleep(8)
            started_s = time.perf_counter()
            senders.append(group.create_task(send_at_rate(url, 9 * BASE_RATE)))
            await wait_for_ready(watcher, 10)
            report("autoscaling_tenfold_load", time.perf_counter() - started_s, None, "s", target=30)
            for sender in senders:
                sender.cancel()


async def churn(args: argparse.Namespace) -> None:
    policy = AutoscalingPolicy(min_replicas=2, max_replicas=6, requests_per_s=10**6, scale_down_after_s=0)
    spec = replace(autoscaled_web(policy), routes=(RouteSpec(host="bench", port=8000, tls=TlsMode.OFF),))
    async with Cluster(workers=2, spec=CLUSTER) as cluster:
        services, changes = cluster.client.services, 0
        async with TaskWatcher(cluster.client, (await services.create(spec)).service) as watcher:
            await wait_for_ready(watcher, 2)
            await wait_for_routes(cluster, "bench")
            loads = [HttpLoad([(n.address, port) for n in cluster.nodes], keep=True) for port in (PORT, ROUTE_PORT)]
            async with loads[0].running(CLIENTS), loads[1].running(CLIENTS):
                while sum(load.requests for load in loads) < args.requests:
                    for target, replicas in ((1, 6), (10**6, 2)):
                        await services.autoscale("web", replace(policy, requests_per_s=target))
                        await wait_for_ready(watcher, replicas)
                        changes += 1
    for kind, count in (loads[0].failures + loads[1].failures).most_common(5):
        print(f"  failed: {count} x {kind}")
    failed, requests = sum(load.failed for load in loads), sum(load.requests for load in loads)
    report("autoscaling_failed", failed, None, "requests", of=requests, changes=changes)


async def wait_for_routes(cluster: Cluster, host: str) -> None:
    async def poll() -> bool:
        try:
            async with aiohttp.ClientSession() as session:
                for node in cluster.nodes:
                    await get(session, f"http://{node.address}:{ROUTE_PORT}/", host)
        except aiohttp.ClientError:
            return False
        return True

    await until(poll, what="every node serves the route")


async def wake(args: argparse.Namespace) -> None:
    if os.geteuid() != 0:
        print("wake skipped: needs root")
        return
    base = ServiceSpec(
        task=TaskSpec(container=ContainerSpec(image=IMAGE, command=HTTPD, stop_grace_period_s=0.1)),
        autoscaling=AutoscalingPolicy(idle_after_s=10),
    )
    async with Cluster(spec=CLUSTER) as cluster, aiohttp.ClientSession() as session:
        await prepare_swarmpy(cluster)
        for number in range(args.rounds):
            endpoint = EndpointSpec(ports=(PortSpec(target=8000, published=PORT + number),))
            route = RouteSpec(host=f"route{number}.test", port=8000, tls=TlsMode.OFF)
            await cluster.client.services.create(replace(base, name=f"port{number}", endpoint=endpoint))
            await cluster.client.services.create(replace(base, name=f"route{number}", routes=(route,)))

        async def all_stopped() -> bool:
            is_idle = all(listed.service.is_idle for listed in await cluster.client.services.list())
            return is_idle and all(task.state.is_stopped for task in await cluster.client.tasks.list())

        await until(all_stopped, what="all services are idle", deadline_s=60)
        for kind in ("port", "route"):
            times = []
            for number in range(args.rounds):
                port, started_s = PORT + number if kind == "port" else ROUTE_PORT, time.perf_counter()
                await get(session, f"http://{cluster.manager.address}:{port}/", f"route{number}.test")
                times.append(time.perf_counter() - started_s)
            report(f"autoscaling_wake_{kind}", median(times), None, "s", rounds=" ".join(map(format_cell, times)))


def main() -> int:
    parts = {"surge": surge, "churn": churn, "wake": wake}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--rounds", type=int, default=5, help="services to wake, for ports and for routes")
    parser.add_argument("--requests", type=int, default=200_000, help="requests to send while scaling")
    args = parser.parse_args()
    for name in [args.only] if args.only else parts:
        asyncio.run(parts[name](args))
    return 0


if __name__ == "__main__":
    sys.exit(main())
