"""HTTPS through routes: the request rate beside other proxies, the time to add a route, and failures during changes.

Two nginx tasks serve a three-node cluster's route. wrk loads the first node with keep-alive connections, alternating
with a hand-configured HAProxy, Traefik and Caddy, which point at the same tasks and use the same certificate, and with
HAProxy in front of the node's load balancer. Traefik and Caddy (conda-forge) are skipped unless they are on PATH.
A second service has an allow-list and a canary, whose errors and latency are analyzed. It has two tasks too.
Nothing is pinned to a CPU, so on a busy machine the CPU time per request is more reliable than the rate.

Run `python -m scripts.bench routes`; needs wrk, nginx and haproxy.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from scripts.bench.cluster import TaskWatcher
from scripts.bench.processes import require, stop_on_exit
from scripts.bench.report import median, print_table, report
from scripts.cluster import Cluster, until
from swarmpy.linux import proc
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import Availability, Runtime, UpdateOrder
from swarmpy.model.workload.rollout_progress import rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.security.server_certificates import issue_internal, new_internal_root

HOST: Final = "bench.test"
TARGET, PUBLISHED, HTTP_PORT, HTTPS_PORT, PEER_PORT = 8000, 8001, 8080, 8443, 9000
ROUTE: Final = RouteSpec(host=HOST, port=TARGET, tls=TlsMode.SECRET, tls_secret="tls")
OURS: Final = "swarmpy"
RESTRICTED, RESTRICTED_HOST = "restricted", "restricted.test"
CANARY: Final = RolloutPolicy(canary_tasks=1, canary_weight=0.5, max_error_ratio=0.02, max_latency_s=1.0)

NGINX: Final = """cat > nginx.conf <<END
master_process off; daemon off; pid nginx.pid; error_log stderr; events { worker_connections 8192; }
http { access_log off; keepalive_requests 1000000000; client_body_temp_path a; proxy_temp_path b; fastcgi_temp_path c;
  uwsgi_temp_path d; scgi_temp_path e; server { listen $SWARMPY_NODE_ADDR:$PORT; return 200 "hello"; } }
END
exec nginx -e stderr -p "$PWD" -c nginx.conf"""
HAPROXY: Final = """global
  maxconn 4096
defaults
  mode http
  timeout connect 3s
  timeout client 60s
  timeout server 60s
listen https
  bind {listen} ssl crt {pem} alpn h2,http/1.1
  option forwardfor
  http-request set-header x-forwarded-proto https
  http-reuse always
  balance roundrobin
"""
CADDY: Final = """{{
  admin off
  auto_https off
  log {{
    output discard
  }}
}}
https://{host}:{port} {{
  bind {address}
  tls {pem} {pem}
  reverse_proxy {tasks} {{
    lb_policy round_robin
  }}
}}
"""


class Proxy(NamedTuple):
    name: str
    port: int
    pid: int
    host: str = HOST


class WrkResult(NamedTuple):
    requests: int
    failed: int
    rate: float


def new_certificate() -> SecretSpec:
    certificate = issue_internal(new_internal_root("bench", time.time()), HOST, time.time())
    return SecretSpec(name="tls", data=certificate.chain_pem + certificate.key_pem)


def service_spec(version: int = 1) -> ServiceSpec:
    container = ContainerSpec(command=("sh", "-c", NGINX), env=(f"VERSION={version}", f"PATH={os.environ['PATH']}"))
    return ServiceSpec(
        name="web",
        task=TaskSpec(runtime=Runtime.PROCESS, container=container),
        mode=ServiceMode(replicas=2),
        update=UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=0.5),
        endpoint=EndpointSpec(ports=(PortSpec(target=TARGET, published=PUBLISHED, app_protocol=AppProtocol.HTTP),)),
        routes=(ROUTE,),
    )


def peer_commands(directory: Path, address: str, tasks: Sequence[str]) -> Iterator[tuple[str, list[str]]]:
    """Write each peer's configuration, and yield its name and command. They listen on `PEER_PORT` and up."""
    pem = directory / "tls.pem"
    pem.write_bytes(new_certificate().data)
    for number, (name, servers) in enumerate({"haproxy": tasks, "haproxy+lb": [f"{address}:{PUBLISHED}"]}.items()):
        lines = "".join(f"  server s{index} {server}\n" for index, server in enumerate(servers))
        (directory / name).write_text(HAPROXY.format(listen=f"{address}:{PEER_PORT + number}", pem=pem) + lines)
        yield name, ["haproxy", "-db", "-f", str(directory / name)]
    caddy = CADDY.format(host=HOST, port=PEER_PORT + 2, address=address, pem=pem, tasks=" ".join(tasks))
    (directory / "Caddyfile").write_text(caddy)
    yield "caddy", ["caddy", "run", "--config", str(directory / "Caddyfile")]
    traefik = {
        "http": {
            "routers": {"web": {"rule": f"Host(`{HOST}`)", "service": "web", "tls": {}}},
            "services": {"web": {"loadBalancer": {"servers": [{"url": f"http://{task}"} for task in tasks]}}},
        },
        "tls": {"certificates": [{"certFile": str(pem), "keyFile": str(pem)}]},
    }
    (directory / "dynamic.yml").write_text(json.dumps(traefik))
    static = ("--global.checknewversion=false", "--global.sendanonymoususage=false", "--providers.file.watch=false")
    listen = f"--entrypoints.https.address={address}:{PEER_PORT + 3}"
    yield "traefik", ["traefik", *static, listen, f"--providers.file.filename={directory / 'dynamic.yml'}"]


async def wait_until_served(addresses: Sequence[str], port: int, host: str = HOST) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    async def is_served(address: str) -> bool:
        try:
            reader, writer = await asyncio.open_connection(address, port, ssl=context, server_hostname=host)
            with contextlib.closing(writer):
                writer.write(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
                return b" 200 " in await reader.readline()
        except OSError:
            return False

    async def poll() -> bool:
        return all([await is_served(address) for address in addresses])

    await until(poll, what=f"port {port} serves {host}", deadline_s=30)


@contextlib.asynccontextmanager
async def wrk(
    cluster: Cluster, port: int, seconds: int, results: list[WrkResult], host: str = HOST
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Load the first node. On exit, wait for wrk to end and append its result."""
    script = cluster.root / "resolve.lua"
    script.write_text(f'function wrk.resolve(_, port) wrk.addrs = wrk.lookup("{cluster[0].address}", port) end')
    options = ("-t1", "-c32", f"-d{seconds}s", "--timeout", "20s", "-s", str(script))
    process = await asyncio.create_subprocess_exec("wrk", *options, f"https://{host}:{port}/", stdout=subprocess.PIPE)
    try:
        yield process
    except BaseException:
        process.kill()
        raise
    finally:
        output = (await process.communicate())[0].decode()
    errors = " ".join(re.findall(r"(?:Socket errors|Non-2xx or 3xx responses):(.*)", output))
    (requests,), (rate,) = re.findall(r"(\d+) requests in", output), re.findall(r"Requests/sec:\s*([\d.]+)", output)
    results.append(WrkResult(int(requests), sum(map(int, re.findall(r"\d+", errors))), float(rate)))


def cpu_s(pid: int) -> float:
    fields = proc.read(pid, "stat").rpartition(b")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def compare(cluster: Cluster, proxies: Sequence[Proxy], label: str, args: argparse.Namespace) -> dict[str, float]:
    """Measure the proxies alternately, print a table, and return the median rate of each."""
    return (await measure_proxies(cluster, proxies, label, args))[0]


async def measure_proxies(
    cluster: Cluster, proxies: Sequence[Proxy], label: str, args: argparse.Namespace
) -> tuple[dict[str, float], dict[str, float]]:
    """Like `compare`, but also return the median CPU time (us) of each proxy for a request."""
    runs: dict[str, list[WrkResult]] = {proxy.name: [] for proxy in proxies}
    cpu_us: dict[str, list[float]] = {proxy.name: [] for proxy in proxies}
    for _ in range(args.rounds):
        for name, port, pid, host in proxies:
            before_s = cpu_s(pid)
            async with wrk(cluster, port, args.seconds, runs[name], host) as process:
                await process.wait()
            cpu_us[name].append((cpu_s(pid) - before_s) * 1e6 / runs[name][-1].requests)
    rates = {name: median([run.rate for run in results]) for name, results in runs.items()}
    rows = [(name, rates[name], median(cpu_us[name]), sum(run.failed for run in runs[name])) for name in runs]
    print_table((label, "requests/s", "proxy's CPU us/request", "failed"), rows)
    if failed := [name for name, results in runs.items() if any(run.failed for run in results)]:
        raise RuntimeError(f"requests failed, so the rates mean nothing: {', '.join(failed)}")
    return rates, {name: median(times) for name, times in cpu_us.items()}


async def set_routes(cluster: Cluster, routes: Sequence[RouteSpec]) -> float:
    """Replace the routes, and return the seconds until all nodes serve the last one."""
    started_s = time.monotonic()
    await cluster.client.services.modify("web", lambda spec: replace(spec, routes=tuple(routes)))
    await wait_until_served([node.address for node in cluster.nodes], HTTPS_PORT, routes[-1].host)
    return time.monotonic() - started_s


def internal_routes(count: int) -> list[RouteSpec]:
    return [ROUTE, *(RouteSpec(host=f"r{n}.test", port=TARGET, tls=TlsMode.INTERNAL) for n in range(1, count))]


async def start_restricted_canary(cluster: Cluster) -> None:
    """Serve `RESTRICTED_HOST` from a service with an allow-list, whose canary is analyzed and awaits its promotion."""
    services, spec = cluster.client.services, replace(service_spec(), name=RESTRICTED, endpoint=EndpointSpec())
    route = replace(ROUTE, host=RESTRICTED_HOST, tls=TlsMode.INTERNAL, tls_secret="", allow=("127.0.0.0/8",))
    await services.create(replace(spec, mode=ServiceMode(replicas=1), routes=(route,)))
    await wait_until_served([cluster[0].address], HTTPS_PORT, RESTRICTED_HOST)
    await services.modify(RESTRICTED, lambda spec: replace(spec, task=service_spec(2).task, release=CANARY))

    async def awaits_promotion() -> bool:
        return rollout_stage((await services.get(RESTRICTED)).service) is RolloutStage.AWAITING_PROMOTION

    await until(awaits_promotion, what="the canary gets requests", deadline_s=120)


async def disrupt(cluster: Cluster, tasks: TaskWatcher) -> None:
    """Make every kind of change that must not fail a request."""
    client, first = cluster.client, cluster[0]
    await client.services.modify("web", lambda spec: replace(service_spec(2), mode=ServiceMode(replicas=4)))
    await tasks.until(lambda _: len(tasks.running()) == 4 and len({t.spec_version for t in tasks.running()}) == 1)
    await client.services.scale("web", 3)
    await tasks.until(lambda _: len(tasks.running()) == 3)
    drained = await client.nodes.get("node3")
    await client.nodes.update(drained, replace(drained.spec, availability=Availability.DRAIN))
    await tasks.until(lambda _: sum(task.node_id != drained.id for task in tasks.running()) == 3)
    await client.secrets.update("tls", new_certificate())
    await set_routes(cluster, internal_routes(2))
    with first.supervisor() as supervisor:
        supervisor.call("shutdown", tasks=False)
    assert first.daemon is not None, "the node was started"
    await asyncio.to_thread(first.daemon.wait, 60)
    first.start()
    await cluster.leader()
    await set_routes(cluster, internal_routes(3))


async def measure_rates(cluster: Cluster, tasks: TaskWatcher, args: argparse.Namespace) -> None:
    address, nodes = cluster[0].address, {node.id: node.data_addr for node in await cluster.list_nodes()}
    targets = [f"{nodes[task.node_id]}:{task.host_ports[0].port}" for task in tasks.running()]
    proxies = [Proxy(OURS, HTTPS_PORT, cluster[0].pid("haproxy"))]
    environ = {**os.environ, "XDG_DATA_HOME": str(cluster.root), "XDG_CONFIG_HOME": str(cluster.root)}
    with contextlib.ExitStack() as stack:
        for port, (name, command) in enumerate(peer_commands(cluster.root, address, targets), PEER_PORT):
            if shutil.which(command[0]):
                proxies.append(Proxy(name, port, stack.enter_context(run_peer(command, environ))))
                await wait_until_served([address], port)
        await start_restricted_canary(cluster)
        restricted = proxies[0]._replace(name=RESTRICTED, host=RESTRICTED_HOST)
        rates = await compare(cluster, [*proxies, restricted], "one route", args)
        for peer in proxies[1:]:
            report(f"routes_https_vs_{peer.name}", rates[OURS], rates[peer.name], "requests/s")
        report("routes_restricted_canary_vs_plain", rates[RESTRICTED], rates[OURS], "requests/s")
        await cluster.client.services.remove(RESTRICTED)
        started_s = time.monotonic()
        await set_routes(cluster, internal_routes(args.routes - 3))
        for route in internal_routes(args.routes - 3)[::50]:
            await wait_until_served(list(nodes.values()), HTTPS_PORT, route.host)
        print(f"{args.routes - 3} routes and their certificates took about {time.monotonic() - started_s:.0f} s")
        await asyncio.sleep(args.settle)
        delays_s = [await set_routes(cluster, internal_routes(args.routes - left)) for left in (2, 1, 0)]
        report("routes_new_route", median(delays_s), None, "s", routes=args.routes, max=round(max(delays_s), 3))
        crowded = await compare(cluster, proxies[:2], f"{args.routes} routes", args)
        report("routes_many_vs_one", crowded[OURS], rates[OURS], "requests/s", routes=args.routes)
        report("routes_many_vs_haproxy", crowded[OURS], crowded["haproxy"], "requests/s", routes=args.routes)


@contextlib.contextmanager
def run_peer(command: Sequence[str], environ: dict[str, str]) -> Iterator[int]:
    process = subprocess.Popen(command, env=environ, stdout=sys.stderr)
    with stop_on_exit(process):
        yield process.pid


async def measure_failures(cluster: Cluster, tasks: TaskWatcher, args: argparse.Namespace) -> None:
    results: list[WrkResult] = []
    async with wrk(cluster, HTTPS_PORT, 600, results) as process:
        await disrupt(cluster, tasks)
        await asyncio.sleep(args.settle)
        process.send_signal(signal.SIGINT)
    report("routes_failed_requests", results[0].failed, None, "requests", requests=results[0].requests)


async def run(args: argparse.Namespace) -> None:
    spec = ClusterSpec(edge=EdgeSpec(http_port=HTTP_PORT, https_port=HTTPS_PORT))
    for name, measure in {"rates": measure_rates, "failures": measure_failures}.items():
        if args.only in (None, name):
            async with Cluster(workers=2, spec=spec) as cluster:
                await cluster.client.secrets.create(new_certificate())
                service = (await cluster.client.services.create(service_spec())).service
                async with TaskWatcher(cluster.client, service) as tasks:
                    await tasks.until(lambda watcher: len(watcher.running()) == 2)
                    await wait_until_served([node.address for node in cluster.nodes], HTTPS_PORT)
                    await measure(cluster, tasks, args)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds per proxy")
    parser.add_argument("--seconds", type=int, default=3, help="duration of each round")
    parser.add_argument("--routes", type=int, default=1000, help="number of routes for the second comparison")
    parser.add_argument("--settle", type=float, default=8.0, help="seconds to wait after large changes")
    parser.add_argument("--only", choices=("rates", "failures"), help="run only one part")
    require({"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy"})
    asyncio.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
