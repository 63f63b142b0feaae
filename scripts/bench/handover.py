"""Requests lost while HAProxy is replaced, and a plain route's rate with this release's rules and the last one's.

Two swarms of one node serve the same route. One stays at the last release's feature level, so its HAProxy has that
release's configuration. wrk loads both alternately with a hand-configured HAProxy. The older swarm is then finalized,
and its HAProxy replaced again and again, under load and with a download and a WebSocket open.

Run `python -m scripts.bench handover`; needs wrk and haproxy. Put another HAProxy first on PATH to measure that.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import aiohttp
from msgspec.structs import replace

from scripts.bench import routes
from scripts.bench.processes import require
from scripts.bench.report import median, report
from scripts.cluster import Cluster, until
from swarmpy.model import features
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.route import EdgeSpec, TlsMode
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, ServiceMode, ServiceSpec

STREAMS_HOST: Final = "streams.test"
HELLO: Final = """cat > hello.cfg <<END
global
  nbthread 1
  maxconn 1000
listen hello
  mode http
  bind $SWARMPY_NODE_ADDR:$PORT
  http-request return content-type text/plain string hello
END
exec haproxy -q -db -f hello.cfg"""
STREAMS: Final = """
import asyncio, os
from aiohttp import web
async def download(request):
    response = web.StreamResponse()
    await response.prepare(request)
    while True:
        await response.write(b"x" * 1000)
        await asyncio.sleep(0.1)
async def echo(request):
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for message in socket:
        await socket.send_str(message.data)
    return socket
app = web.Application()
app.add_routes([web.get("/", download), web.get("/ws", echo)])
web.run_app(app, host=os.environ["SWARMPY_NODE_ADDR"], port=int(os.environ["PORT"]), shutdown_timeout=0.1)
"""


def service_spec(name: str, *command: str) -> ServiceSpec:
    spec = routes.service_spec()
    task = replace(spec.task, container=ContainerSpec(command=command, env=(f"PATH={os.environ['PATH']}",)))
    return replace(spec, name=name, task=task, mode=ServiceMode(replicas=1), endpoint=EndpointSpec())


@contextlib.asynccontextmanager
async def serving_swarm(level: int) -> AsyncIterator[Cluster]:
    edge = EdgeSpec(http_port=routes.HTTP_PORT, https_port=routes.HTTPS_PORT, large_headers=False)
    environ = {**os.environ, features.LEVEL_ENV_VAR: str(level)}
    async with Cluster(spec=ClusterSpec(edge=edge), environ=environ) as cluster:
        await cluster.client.secrets.create(routes.new_certificate())
        await cluster.client.services.create(service_spec("web", "sh", "-c", HELLO))
        await routes.wait_until_served([cluster[0].address], routes.HTTPS_PORT)
        yield cluster


async def measure_rates(old: Cluster, args: argparse.Namespace) -> None:
    async with serving_swarm(features.LEVEL) as new:
        (task,) = await new.client.tasks.list()
        address = new[0].address
        _, command = next(routes.peer_commands(new.root, address, [f"{address}:{task.host_ports[0].port}"]))
        with routes.run_peer(command, dict(os.environ)) as peer_pid:
            await routes.wait_until_served([address], routes.PEER_PORT)
            proxies = {
                "swarmpy": (new, routes.HTTPS_PORT, new[0].pid("haproxy")),
                features.LAST_RELEASE: (old, routes.HTTPS_PORT, old[0].pid("haproxy")),
                "haproxy": (new, routes.PEER_PORT, peer_pid),
            }
            runs: dict[str, list[routes.WrkResult]] = {name: [] for name in proxies}
            cpu_us: dict[str, list[float]] = {name: [] for name in proxies}
            for _ in range(args.rounds):
                for name, (cluster, port, pid) in proxies.items():
                    before_s = routes.cpu_s(pid)
                    async with routes.wrk(cluster, port, args.seconds, runs[name]) as process:
                        await process.wait()
                    cpu_us[name].append((routes.cpu_s(pid) - before_s) * 1e6 / runs[name][-1].requests)
    if any(run.failed for results in runs.values() for run in results):
        raise RuntimeError("requests failed, so the rates mean nothing")
    rates = {name: median([run.rate for run in results]) for name, results in runs.items()}
    for key, name in (("handover_plain_rate", "swarmpy"), ("handover_last_release_rate", features.LAST_RELEASE)):
        report(key, rates[name], rates["haproxy"], "requests/s", cpu_us=round(median(cpu_us[name]), 1))


async def count_losses(cluster: Cluster, name: str, disturb: Callable[[], Awaitable[None]]) -> None:
    """Report the requests that fail during `disturb`. Raise if it cuts a download or a WebSocket."""
    url, results = f"http://{cluster[0].address}:{routes.HTTP_PORT}", list[routes.WrkResult]()
    async with (
        aiohttp.ClientSession(headers={"Host": STREAMS_HOST}) as http,
        http.get(url) as download,
        http.ws_connect(f"{url}/ws") as socket,
    ):
        async with routes.wrk(cluster, routes.HTTPS_PORT, 600, results) as process:
            await disturb()
            await asyncio.sleep(1)
            process.send_signal(signal.SIGINT)
        download.content.read_nowait()
        await download.content.readexactly(2000)
        await socket.send_str("open")
        await socket.receive_str()
    report(name, results[0].failed, None, "requests", requests=results[0].requests)


async def measure_losses(cluster: Cluster, args: argparse.Namespace) -> None:
    node, route = cluster[0], replace(routes.ROUTE, host=STREAMS_HOST, tls=TlsMode.OFF, tls_secret="")
    await cluster.client.services.create(
        replace(service_spec("streams", sys.executable, "-c", STREAMS), routes=(route,))
    )

    async def is_served() -> bool:
        async with aiohttp.request(
            "GET", f"http://{node.address}:{routes.HTTP_PORT}", headers={"Host": STREAMS_HOST}
        ) as response:
            return response.ok

    async def finalize() -> None:
        pid = node.pid("haproxy")
        del node.environ[features.LEVEL_ENV_VAR]
        await node.restart_daemon()
        await until(lambda: node.pid("haproxy") != pid, what="HAProxy is replaced")

    async def replace_repeatedly() -> None:
        for _ in range(args.replacements):
            await node.cli("system", "restart-haproxy")

    await until(is_served, what="the streams are served")
    await count_losses(cluster, "handover_first_failed_requests", finalize)
    await count_losses(cluster, "handover_failed_requests", replace_repeatedly)


async def run(args: argparse.Namespace) -> None:
    async with serving_swarm(features.LAST_LEVEL) as old:
        for name, measure in {"rates": measure_rates, "losses": measure_losses}.items():
            if args.only in (None, name):
                await measure(old, args)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7, help="rounds per proxy")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each round")
    parser.add_argument("--replacements", type=int, default=20, help="how often to replace HAProxy")
    parser.add_argument("--only", choices=("rates", "losses"), help="run only one part")
    require({"wrk": "wrk", "haproxy": "haproxy"})
    asyncio.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
