"""The cost of route options: five headers with a rate limit, and forward auth, beside Traefik with the same.

Two nginx tasks serve each route of one node, and another admits every request as the auth service. wrk loads the node
over HTTPS with keep-alive connections, alternating with Traefik. The rate limit is never reached. The usual security
headers have rules of their own, and custom headers need Lua, so both are measured.

Run `python -m scripts.bench route_options`; needs wrk, nginx, haproxy, and Traefik from conda-forge.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.bench import routes
from scripts.bench.cluster import TaskWatcher
from scripts.bench.processes import require
from scripts.bench.report import report
from scripts.cluster import Cluster
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.networking.route_options import ForwardAuthSpec, RateLimitSpec
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceMode, ServiceSpec

REQUEST_HEADERS: Final = {"X-Site": "shop"}
RESPONSE_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "X-Release": "1",
}
SECURITY_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'",
    "Permissions-Policy": "camera=()",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
RATE: Final = 1_000_000
PLAIN: Final = RouteSpec(host="plain.test", port=routes.TARGET, tls=TlsMode.INTERNAL)
HEADERS: Final = replace(
    PLAIN,
    host="headers.test",
    request_headers=tuple(map("=".join, REQUEST_HEADERS.items())),
    response_headers=tuple(map("=".join, RESPONSE_HEADERS.items())),
    rate_limit=RateLimitSpec(RATE),
)
SECURITY: Final = replace(
    HEADERS, host="security.test", request_headers=(), response_headers=tuple(map("=".join, SECURITY_HEADERS.items()))
)
AUTH: Final = replace(PLAIN, host="auth.test", forward_auth=ForwardAuthSpec("auth", routes.TARGET))


def auth_spec() -> ServiceSpec:
    spec = routes.service_spec()
    script = routes.NGINX.replace('return 200 "hello";', "add_header Remote-User ann; return 202;")
    task = replace(spec.task, container=replace(spec.task.container, command=("sh", "-c", script)))
    endpoint = EndpointSpec(ports=(PortSpec(target=routes.TARGET, publish=False),))
    return replace(spec, name="auth", task=task, mode=ServiceMode(replicas=1), endpoint=endpoint, routes=())


def traefik_command(directory: Path, address: str, tasks: list[str], auth: str) -> list[str]:
    pem = directory / "tls.pem"
    pem.write_bytes(routes.new_certificate().data)
    middlewares = {
        "headers": {"headers": {"customRequestHeaders": REQUEST_HEADERS, "customResponseHeaders": RESPONSE_HEADERS}},
        "security": {"headers": {"customResponseHeaders": SECURITY_HEADERS}},
        "limit": {"rateLimit": {"average": RATE, "burst": RATE}},
        "auth": {"forwardAuth": {"address": f"http://{auth}/", "authResponseHeaders": ["Remote-User"]}},
    }
    chains = {
        PLAIN.host: [],
        HEADERS.host: ["headers", "limit"],
        SECURITY.host: ["security", "limit"],
        AUTH.host: ["auth"],
    }
    routers = {
        host.partition(".")[0]: {"rule": f"Host(`{host}`)", "service": "web", "tls": {}}
        | ({"middlewares": chain} if chain else {})
        for host, chain in chains.items()
    }
    services = {"web": {"loadBalancer": {"servers": [{"url": f"http://{task}"} for task in tasks]}}}
    tls = {"stores": {"default": {"defaultCertificate": {"certFile": str(pem), "keyFile": str(pem)}}}}
    dynamic = {"http": {"routers": routers, "middlewares": middlewares, "services": services}, "tls": tls}
    (directory / "dynamic.yml").write_text(json.dumps(dynamic))
    return [
        *("traefik", "--global.checknewversion=false", "--global.sendanonymoususage=false", "--log.level=FATAL"),
        f"--entrypoints.https.address={address}:{routes.PEER_PORT}",
        f"--providers.file.filename={directory / 'dynamic.yml'}",
    ]


async def start(cluster: Cluster, spec: ServiceSpec) -> list[str]:
    """Create a service, and return the addresses of its tasks once they run."""
    service = (await cluster.client.services.create(spec)).service
    async with TaskWatcher(cluster.client, service) as tasks:
        await tasks.until(lambda watcher: len(watcher.running()) == spec.mode.replicas)
        return [f"{cluster[0].address}:{task.host_ports[0].port}" for task in tasks.running()]


async def run(args: argparse.Namespace) -> None:
    spec = ClusterSpec(edge=EdgeSpec(http_port=routes.HTTP_PORT, https_port=routes.HTTPS_PORT))
    async with Cluster(spec=spec) as cluster:
        address, cases = (
            cluster[0].address,
            {"plain": PLAIN, "security_headers": SECURITY, "custom_headers": HEADERS, "forward_auth": AUTH},
        )
        (auth,) = await start(cluster, auth_spec())
        tasks = await start(cluster, replace(routes.service_spec(), routes=(PLAIN, SECURITY, HEADERS)))
        await start(cluster, replace(routes.service_spec(), name="tool", endpoint=EndpointSpec(), routes=(AUTH,)))
        with routes.run_peer(traefik_command(cluster.root, address, tasks, auth), dict(os.environ)) as traefik_pid:
            for name, route in cases.items():
                for port in (routes.HTTPS_PORT, routes.PEER_PORT):
                    await routes.wait_until_served([address], port, route.host)
                ours = routes.Proxy(routes.OURS, routes.HTTPS_PORT, cluster[0].pid("haproxy"), route.host)
                peer = routes.Proxy("traefik", routes.PEER_PORT, traefik_pid, route.host)
                rates, cpu_us = await routes.measure_proxies(cluster, (ours, peer), name, args)
                report(f"routes_{name}_cpu_vs_traefik", cpu_us[ours.name], cpu_us[peer.name], "us/request")
                report(f"routes_{name}_rate_vs_traefik", rates[ours.name], rates[peer.name], "requests/s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds per proxy")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each round")
    require({"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy", "traefik": "traefik"})
    asyncio.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
