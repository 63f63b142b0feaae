"""Requests and new connections per second across an overlay network, by task address and by VIP, against Docker.

Each system gets two hosts, simulated by namespaces, with a server task on one and two client tasks on the other. Each
path has its own client, because connections from one client over both paths would soon collide. wrk and nginx run in
the tasks' network namespaces, and the paths are measured alternately for several rounds.

The JSON results are `overlay_*` (task address) and `overlay_vip_*` (service VIP), with Docker as the peer. `of_direct`
is swarmpy's VIP rate divided by its direct rate. Run `python -m scripts.bench.overlay` as root; needs wrk and nginx,
and dockerd for the comparison.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

from scripts.bench.dockers import SEARCH_PATH, DockerDaemon, DockerSwarm, docker_unavailable_reason, peer_source
from scripts.bench.processes import require
from scripts.bench.report import median, print_table, report
from scripts.bench.vip import Sample, WrkRunner, run_nginx
from scripts.cluster import until
from tests.support.images import busybox_entries, tar_bytes
from tests.support.overlay_swarm import OverlaySwarm, address, service

PACKAGES: Final = {"curl": "curl", "wrk": "wrk", "nginx": "nginx-light", "nsenter": "util-linux"}
LOADS: Final = {"keepalive": (), "new_connections": ("-H", "Connection: close")}
UNITS: Final = {"keepalive": "requests/s", "new_connections": "connections/s"}
IMAGE: Final = "127.0.0.1:1/bench:1"  # a closed local port, so that no registry is asked
SLEEP: Final = ("/bin/sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait")
TIMEOUT_S: Final = 60.0


@dataclass(frozen=True)
class Topology:
    """The namespaces of a server and of two clients on another host, each client with its destination address."""

    server: Path
    direct: tuple[Path, IPv4Address]
    vip: tuple[Path, IPv4Address]


@contextlib.asynccontextmanager
async def swarmpy_topology() -> AsyncIterator[Topology]:
    async with OverlaySwarm(2) as swarm:
        network = await swarm.create_network("front")
        await swarm.create(service("server", network))
        (server,) = await swarm.running("server", 1)
        await swarm.create(service("client", network, replicas=4))
        direct, by_vip = [task for task in await swarm.running("client", 4) if task.node_id != server.node_id][:2]
        vip = IPv4Address(await swarm.vip("server", network))
        yield Topology(
            swarm.netns_path(server),
            (swarm.netns_path(direct), IPv4Address(address(server, network))),
            (swarm.netns_path(by_vip), vip),
        )


@contextlib.asynccontextmanager
async def docker_topology() -> AsyncIterator[Topology]:
    async with DockerSwarm(2, options=("--storage-driver=vfs",)) as swarm:
        leader = await swarm.leader()
        rootfs = tar_bytes(busybox_entries())
        environ = {**os.environ, "PATH": SEARCH_PATH}
        for daemon in swarm.daemons:
            load = ["docker", "-H", f"unix://{daemon.socket}", "import", "-", IMAGE]
            await asyncio.to_thread(subprocess.run, load, input=rootfs, check=True, capture_output=True, env=environ)
        network = await leader.api.call("POST", "/networks/create", {"Name": "front", "Driver": "overlay"})
        for name, replicas in (("server", 1), ("client", 4)):
            await create_docker_service(leader, name, network["Id"], replicas)
        ((host, server),) = await wait_for_containers(swarm.daemons, "server", 1)
        direct, by_vip = [row for at, row in await wait_for_containers(swarm.daemons, "client", 4) if at is not host][
            :2
        ]
        endpoint = (await leader.api.call("GET", "/services/server"))["Endpoint"]["VirtualIPs"]
        vip = next(row["Addr"] for row in endpoint if row["NetworkID"] == network["Id"])
        own = server["NetworkSettings"]["Networks"]["front"]["IPAddress"]
        yield Topology(
            namespace(server),
            (namespace(direct), IPv4Address(own)),
            (namespace(by_vip), IPv4Address(vip.partition("/")[0])),
        )


async def create_docker_service(leader: DockerDaemon, name: str, network: str, replicas: int) -> None:
    """Create a Docker service on a network."""
    template = {
        "ContainerSpec": {"Image": IMAGE, "Command": list(SLEEP)},
        "Networks": [{"Target": network}],
        "Placement": {"MaxReplicas": max(1, replicas // 2)},
    }
    body = {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": replicas}}}
    await leader.api.call("POST", "/services/create", body)


async def wait_for_containers(
    daemons: list[DockerDaemon], name: str, count: int
) -> list[tuple[DockerDaemon, dict[str, Any]]]:
    """Return a service's containers once all run, each with its daemon."""
    filters = f'{{"label":["com.docker.swarm.service.name={name}"]}}'

    async def poll() -> list[tuple[DockerDaemon, dict[str, Any]]] | None:
        rows = [
            (daemon, row)
            for daemon in daemons
            for row in await daemon.api.call("GET", f"/containers/json?filters={filters}")
        ]
        found = [(daemon, await daemon.api.call("GET", f"/containers/{row['Id']}/json")) for daemon, row in rows]
        return found if len(found) == count and all(row["State"]["Running"] for _, row in found) else None

    return await until(poll, what=f"Docker runs {name}", deadline_s=TIMEOUT_S)


def namespace(container: dict[str, Any]) -> Path:
    return Path(f"/proc/{container['State']['Pid']}/ns/net")


async def measure(rounds: int, seconds: int, connections: int) -> None:
    reason = docker_unavailable_reason()
    async with contextlib.AsyncExitStack() as stack:
        links = {"ours": await stack.enter_async_context(swarmpy_topology())}
        if reason is None:
            links["docker"] = await stack.enter_async_context(docker_topology())
        paths: dict[str, tuple[WrkRunner, IPv4Address]] = {}
        for name, link in links.items():
            server = stack.enter_context(run_nginx(stack.enter_context(readable_temp_dir()), link.server))
            loader = WrkRunner({name: link.direct[0], f"{name} vip": link.vip[0]}, server.pid, seconds, connections)
            paths[name] = loader, link.direct[1]
            if await asyncio.to_thread(is_reachable, *link.vip):
                paths[f"{name} vip"] = loader, link.vip[1]
            else:
                print(f"{name}: skipping the VIP, which is unreachable on this machine (Docker's needs ip_vs)")
        for bench, headers in LOADS.items():
            found: dict[str, list[Sample]] = {path: [] for path in paths}
            for number in range(rounds):
                for path in sorted(paths, reverse=bool(number % 2)):
                    loader, to = paths[path]
                    found[path].append(await asyncio.to_thread(loader.load, path, to, headers))
            print_results(bench, found, reason)


@contextlib.contextmanager
def readable_temp_dir() -> Iterator[Path]:
    """Yield a directory that nginx's workers, which run as another user, can read."""
    with tempfile.TemporaryDirectory(prefix="overlay-bench-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def is_reachable(client: Path, to: IPv4Address) -> bool:
    """Return whether the server responds to the client within five seconds."""
    command = ["nsenter", f"--net={client}", "curl", "--silent", "--max-time", "5", f"http://{to}/"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def print_results(bench: str, found: dict[str, list[Sample]], reason: str | None) -> None:
    """Print the rounds, and the medians as results."""
    rates = {path: [sample.rate for sample in samples] for path, samples in found.items()}
    print(f"{bench} to another node ({UNITS[bench]})")
    print_table(("round", *rates), [(number, *row) for number, row in enumerate(zip(*rates.values(), strict=True), 1)])
    mid = {path: median(values) for path, values in rates.items()}
    report(f"overlay_{bench}", mid["ours"], mid.get("docker"), UNITS[bench], **peer_source(reason))
    of_direct = round(mid["ours vip"] / mid["ours"], 3)
    more = {"of_direct": of_direct, **(peer_source(reason) if "docker vip" in mid else {})}
    report(f"overlay_vip_{bench}", mid["ours vip"], mid.get("docker vip"), UNITS[bench], **more)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7, help="rounds per path")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each run")
    parser.add_argument("--connections", type=int, default=64, help="number of wrk connections")
    args = parser.parse_args()
    require(PACKAGES)
    if os.geteuid() != 0:
        print("skipped: needs root")
        return 0
    asyncio.run(measure(args.rounds, args.seconds, args.connections))
    return 0


if __name__ == "__main__":
    sys.exit(main())
