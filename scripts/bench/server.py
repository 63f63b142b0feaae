"""The memory and the idle CPU use of a single server, beside Docker Swarm.

    python -m scripts.bench server [--rounds 3]
    python -m scripts.bench server --cpu [--rounds 3] [--window-s 40]

Needs root. Each side runs one container, and has a proxy with one HTTPS route. Ours has also backed up a volume. The
result is the proportional set size (PSS) of the daemons, without the container and its shim, which are the same on both
sides. Traefik (conda-forge) runs as a plain process; without it or Docker, the comparison is skipped.

`--cpu` needs ufw. Each side runs one container and no proxy, and ours has `--mesh --firewall`. The result is the CPU
time of the same daemons and of the programs that they run, in one window of time for each round.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from scripts.bench.backup import back_up, wait_for_trials
from scripts.bench.containers import prepare_docker
from scripts.bench.dockers import DockerSwarm, docker_unavailable_reason
from scripts.bench.idle import SETTLE_S, WINDOW_S, compare_cpu, docker_daemons, memory_mb, summarize
from scripts.bench.move import VOLUME
from scripts.bench.processes import require
from scripts.bench.report import report
from scripts.bench.routes import HOST, PEER_PORT, peer_commands, run_peer
from scripts.cluster import Node, NodeLocation, until
from swarmpy.client import BackupMode, BackupPolicy
from swarmpy.linux import proc
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.route import RouteSpec, TlsMode
from swarmpy.model.spec import Mount
from swarmpy.model.states import MountType
from tests.support.overlay_swarm import OverlaySwarm, service

_MIB_PER_MB: Final = 1e6 / 2**20
_COPY_UFW: Final = 'cp -a /etc/ufw "$0" && mount --bind "$0/ufw" /etc/ufw && exec "$@"'
"""Gives a node's mount namespace a copy of ufw's files in the directory `$0`, so that the machine's stay unchanged."""


async def wait_for_https(location: NodeLocation, port: int) -> None:
    """Wait until a proxy responds to a request, with any status."""
    curl = ("curl", "--silent", "--insecure", "--noproxy", "*", "--resolve", f"{HOST}:{port}:{location.address}")
    command = [*location.nsenter, *curl, f"https://{HOST}:{port}/"]

    async def responds() -> bool:
        return not (await asyncio.to_thread(subprocess.run, command, capture_output=True, check=False)).returncode

    await until(responds, what="the proxy responds")


async def settled_pss_mib(pids: Mapping[str, int]) -> dict[str, float]:
    await asyncio.sleep(SETTLE_S)
    return {name: memory_mb(pid)[1] * _MIB_PER_MB for name, pid in pids.items()}


def daemons(node: Node) -> dict[str, int]:
    programs = {proc.read(pid, "comm").decode().strip(): pid for pid in node.processes()}
    return node.pids() | {name: pid for name, pid in programs.items() if name == "wireguard-go"}


async def measure_swarmpy() -> dict[str, float]:
    async with OverlaySwarm(1, mesh=True) as swarm:
        (target := swarm.root / "target").mkdir()
        await swarm.client.backups.add_target("main", str(target))
        spec = service("db", mounts=(Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),))
        route = RouteSpec(host=HOST, port=80, tls=TlsMode.INTERNAL)
        backup = BackupPolicy(schedule="@yearly", mode=BackupMode.LIVE)
        await swarm.create(replace(spec, routes=(route,), backup=backup))
        await swarm.running("db", 1)
        await wait_for_https(swarm.manager.location, 443)
        await back_up(swarm.client)
        await wait_for_trials(swarm.client)
        return await settled_pss_mib(daemons(swarm.manager))


async def measure_docker() -> dict[str, float]:
    async with DockerSwarm(1, options=()) as swarm:
        daemon = await swarm.leader()
        location, directory = daemon.location, daemon.socket.parent
        docker = await prepare_docker(daemon)
        await docker.create("db", 1)
        command = dict(peer_commands(directory, location.address, [f"{location.address}:80"]))["traefik"]
        with run_peer([*location.nsenter, *command], dict(os.environ)) as traefik:
            await wait_for_https(location, PEER_PORT + 3)
            pids = docker_daemons(daemon.pid) | {"traefik": traefik}
            return await settled_pss_mib(pids)


async def measure(rounds: int) -> None:
    ours, peer = summarize("swarmpy", "PSS MiB", [await measure_swarmpy() for _ in range(rounds)]), None
    if docker_unavailable_reason() is None and shutil.which("traefik"):
        peer = summarize("Docker Swarm", "PSS MiB", [await measure_docker() for _ in range(rounds)])
    report("server_pss", ours, peer, "MiB")


async def measure_cpu(rounds: int, window_s: float) -> None:
    require({"ufw": "ufw"})
    async with contextlib.AsyncExitStack() as stack:
        dockers = {}
        if docker_unavailable_reason() is None:
            daemon = await (await stack.enter_async_context(DockerSwarm(1, options=()))).leader()
            await (await prepare_docker(daemon)).create("db", 1)
            dockers = docker_daemons(daemon.pid)
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        swarm = OverlaySwarm(1, mesh=True, wrap=("unshare", "--mount", "sh", "-c", _COPY_UFW, directory))
        swarm.spec = replace(swarm.spec, firewall=True, heartbeat_period_s=ClusterSpec().heartbeat_period_s)

        async def is_firewall_in_force() -> bool:
            (node,) = await swarm.client.nodes.list()
            return node.description.firewall is not None and not node.description.firewall.problem

        await stack.enter_async_context(swarm)
        await swarm.create(service("db"))
        await swarm.running("db", 1)
        await until(is_firewall_in_force, what="the firewall is in force")
        await asyncio.sleep(SETTLE_S)
        await compare_cpu("server_cpu", daemons(swarm.manager), dockers, rounds, window_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cpu", action="store_true", help="measure the idle CPU use instead")
    parser.add_argument("--window-s", type=float, default=WINDOW_S, help="for --cpu")
    args = parser.parse_args()
    if os.geteuid() != 0:
        print("skipped: needs root")
    else:
        asyncio.run(measure_cpu(args.rounds, args.window_s) if args.cpu else measure(args.rounds))


if __name__ == "__main__":
    main()
