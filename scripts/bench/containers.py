"""Create, remove and rolling update times and memory use for container services on one node, against Docker Swarm.

python -m scripts.bench containers [--rounds 5] [--replicas 1,10,100] [--overlay] [--runtime crun] [--only-create]
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

from scripts.bench.cluster import TaskWatcher, wait_until_removed
from scripts.bench.dockers import (
    SEARCH_PATH,
    DockerDaemon,
    DockerSwarm,
    default_runtimes,
    docker_unavailable_reason,
)
from scripts.bench.idle import memory_mb
from scripts.bench.report import format_cell, median, print_table, report
from scripts.cluster import Cluster, Node, until
from swarmpy.client import Client
from swarmpy.daemon.node_file import NAME
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.service_spec import ContainerSpec, NetworkAttachment, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.worker.containerd.instance import containerd_namespace
from tests.support.images import busybox_entries, busybox_image, tar_bytes, write_layout_tar

IMAGE: Final = "127.0.0.1:1/bench:1"  # a closed local port, so that no registry is asked
NETWORK: Final = "bench"
SUBNET: Final = "10.77.0.0/16"  # addresses are reused only after 30 s, so a small subnet would run out
SCRIPT: Final = "trap 'exit 0' TERM; sleep 3600 & wait"
COMMAND: Final = ("/bin/sh", "-c", SCRIPT)
REMOVE_REPLICAS: Final = 50
UPDATE_REPLICAS: Final = 10
TIMEOUT_S: Final = 120.0
SETTLE_S: Final = 1.0
MAX_SETTLE_WINDOWS: Final = 30
MAX_IDLE_CORES: Final = 0.3


class SwarmDriver(Protocol):
    """The operations measured on each system. Every call returns once the operation has converged."""

    async def create(self, name: str, replicas: int) -> None: ...
    async def update(self, name: str, number: int) -> None: ...
    async def remove(self, name: str) -> None: ...
    def resident_mb(self) -> float: ...


@dataclass
class SwarmpyDriver:
    client: Client
    node: Node
    networks: tuple[NetworkAttachment, ...] = ()

    async def create(self, name: str, replicas: int) -> None:
        container = ContainerSpec(image=IMAGE, command=COMMAND)
        task = TaskSpec(runtime=Runtime.CONTAINER, container=container, networks=self.networks)
        spec = ServiceSpec(name=name, task=task, mode=ServiceMode(replicas=replicas))
        service = (await self.client.services.create(spec)).service
        async with TaskWatcher(self.client, service) as tasks:
            await tasks.until(lambda t: len(t.running()) == replicas)

    async def update(self, name: str, number: int) -> None:
        service = (await self.client.services.get(name)).service
        container = msgspec.structs.replace(service.spec.task.container, env=(f"NUMBER={number}",))
        task = msgspec.structs.replace(service.spec.task, container=container)
        spec = msgspec.structs.replace(service.spec, task=task)
        async with TaskWatcher(self.client, service) as tasks:
            updated = (await self.client.services.update(service, spec)).service
            replicas = spec.mode.replicas
            await tasks.until(lambda t: len(t.running(updated.spec_version)) == replicas)

    async def remove(self, name: str) -> None:
        service = (await self.client.services.get(name)).service
        await self.client.services.remove(service.id)
        await wait_until_removed(self.client, service.id)

    def resident_mb(self) -> float:
        """Return the RSS of the worker, which manages the containers."""
        return memory_mb(self.node.pids()["worker"])[0]


@dataclass
class DockerDriver:
    """Runs the benchmark on Docker Swarm. Services name the image by ID, so that Docker queries no registry."""

    daemon: DockerDaemon
    image_id: str
    networks: tuple[str, ...] = ()

    async def create(self, name: str, replicas: int) -> None:
        template = {
            "ContainerSpec": {"Image": self.image_id, "Command": list(COMMAND)},
            "Networks": [{"Target": network} for network in self.networks],
        }
        body = {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": replicas}}}
        await self.daemon.api.call("POST", "/services/create", body)
        await self._until_running(name, replicas, "")

    async def update(self, name: str, number: int) -> None:
        row = await self.daemon.api.call("GET", f"/services/{name}")
        spec = row["Spec"]
        spec["TaskTemplate"]["ContainerSpec"]["Env"] = [f"NUMBER={number}"]
        await self.daemon.api.call("POST", f"/services/{name}/update?version={row['Version']['Index']}", spec)
        await self._until_running(name, spec["Mode"]["Replicated"]["Replicas"], f"NUMBER={number}")

    async def remove(self, name: str) -> None:
        await self.daemon.api.call("DELETE", f"/services/{name}")

        async def none_left() -> bool:
            return not await self.daemon.api.call("GET", "/containers/json")

        await until(none_left, what="Docker removes its containers", deadline_s=TIMEOUT_S)

    def resident_mb(self) -> float:
        """Return the RSS of dockerd."""
        return memory_mb(self.daemon.pid)[0]

    async def _until_running(self, name: str, replicas: int, env: str) -> None:
        filters = f'{{"service":["{name}"],"desired-state":["running"]}}'

        def is_new(task: dict[str, Any]) -> bool:
            runs = task["Status"]["State"] == "running"
            return runs and (not env or env in task["Spec"]["ContainerSpec"].get("Env", []))

        async def all_run() -> bool:
            tasks = await self.daemon.api.call("GET", f"/tasks?filters={filters}")
            return sum(map(is_new, tasks)) == replicas

        await until(all_run, what="Docker runs all tasks", deadline_s=TIMEOUT_S)


async def wait_until_idle() -> None:
    """Wait for the cleanup of containers, which continues after their service is gone."""
    for _ in range(MAX_SETTLE_WINDOWS):
        before_s = _busy_cpu_s()
        await asyncio.sleep(SETTLE_S)
        if _busy_cpu_s() - before_s < MAX_IDLE_CORES * SETTLE_S:
            return
    print("warning: the machine is still busy")


def _busy_cpu_s() -> float:
    user, nice, system = map(int, Path("/proc/stat").read_text().split()[1:4])
    return (user + nice + system) / os.sysconf("SC_CLK_TCK")


def memory_label(size: int) -> str:
    return f"MB with {size}"


async def measure_round(swarm: SwarmDriver, sizes: list[int], round_: int, *, only_create: bool) -> dict[str, float]:
    """Run one round. Return each operation's seconds, and the memory use in MB at the largest size."""
    taken: dict[str, float] = {}

    async def timed(what: str, operation: Any) -> None:
        await wait_until_idle()
        started_s = time.perf_counter()
        await operation
        taken[what] = time.perf_counter() - started_s

    for size in sizes:
        name = f"bench{size}"
        await timed(f"create {size}", swarm.create(name, size))
        if size == max(sizes):
            taken[memory_label(size)] = swarm.resident_mb()
        await swarm.remove(name)
    if only_create:
        return taken
    await swarm.create("removed", REMOVE_REPLICAS)
    await timed(f"remove {REMOVE_REPLICAS}", swarm.remove("removed"))
    await swarm.create("updated", UPDATE_REPLICAS)
    await timed(f"update {UPDATE_REPLICAS}", swarm.update("updated", round_))
    await swarm.remove("updated")
    return taken


async def prepare_swarmpy(cluster: Cluster) -> SwarmpyDriver:
    """Import the image into the swarmpy node, and return its driver."""
    state_dir = cluster.manager.state_dir
    socket, namespace = state_dir / "run/containerd.sock", containerd_namespace(state_dir)
    with tempfile.TemporaryDirectory() as directory:
        archive = Path(directory) / "image.tar"
        write_layout_tar(archive, {IMAGE: busybox_image()})
        load = ["ctr", "-a", str(socket), "-n", namespace, "images", "import", str(archive)]
        await asyncio.to_thread(subprocess.run, load, check=True, capture_output=True)
    return SwarmpyDriver(cluster.client, cluster.manager)


async def prepare_docker(daemon: DockerDaemon) -> DockerDriver:
    """Import the image into Docker, and return its driver."""
    command = ["docker", "-H", f"unix://{daemon.socket}", "import", "-", IMAGE]
    rootfs = tar_bytes(busybox_entries())
    environ = {**os.environ, "PATH": SEARCH_PATH}
    await asyncio.to_thread(subprocess.run, command, input=rootfs, check=True, capture_output=True, env=environ)
    return DockerDriver(daemon, (await daemon.api.call("GET", f"/images/{IMAGE}/json"))["Id"])


async def measure_swarmpy(
    sizes: list[int], rounds: int, runtime: str, *, overlay: bool, only_create: bool
) -> tuple[dict[str, str], list[dict[str, float]]]:
    """Return the OCI runtimes, as fields of a result, and the results of each round."""
    async with Cluster() as cluster:
        if runtime:
            (cluster.manager.state_dir / NAME).write_text(f'[containers]\nruntime = "{runtime}"\n')
            await cluster.manager.restart()
            await cluster.leader()
        ours = await prepare_swarmpy(cluster)
        if overlay:
            await cluster.client.networks.create(NetworkSpec(name=NETWORK, subnet=SUBNET))
            ours.networks = (NetworkAttachment(target=NETWORK),)
        await measure_round(ours, [1], 0, only_create=only_create)  # warm up lazy imports
        taken = [await measure_round(ours, sizes, number, only_create=only_create) for number in range(1, rounds + 1)]
        return await default_runtimes(cluster.manager), taken


async def measure_docker(sizes: list[int], rounds: int, *, overlay: bool, only_create: bool) -> list[dict[str, float]]:
    async with DockerSwarm(1, options=()) as dockers:
        daemon = await dockers.leader()
        docker = await prepare_docker(daemon)
        if overlay:
            await daemon.api.call(
                "POST",
                "/networks/create",
                {"Name": NETWORK, "Driver": "overlay", "IPAM": {"Config": [{"Subnet": SUBNET}]}},
            )
            docker.networks = (NETWORK,)
        await measure_round(docker, [1], 0, only_create=only_create)
        return [await measure_round(docker, sizes, number, only_create=only_create) for number in range(1, rounds + 1)]


async def measure(sizes: list[int], rounds: int, runtime: str, *, overlay: bool, only_create: bool) -> None:
    runtimes, ours = await measure_swarmpy(sizes, rounds, runtime, overlay=overlay, only_create=only_create)
    if reason := docker_unavailable_reason():
        print(f"Docker is skipped: {reason}")
    theirs = [] if reason else await measure_docker(sizes, rounds, overlay=overlay, only_create=only_create)
    rows = []
    for what in ours[0]:
        taken, peers = [row[what] for row in ours], [row[what] for row in theirs]
        cells = [" ".join(map(format_cell, values)) for values in (taken, peers)]
        rows.append((what, median(taken), cells[0], median(peers) if peers else None, cells[1]))
    where = "overlay" if overlay else "containers"
    print_table([f"{where}, s", "median", "rounds", "Docker Swarm", "rounds"], rows)
    for what, value, _, peer, _ in rows:
        report(f"{where}_{what.replace(' ', '_')}", value, peer, "MB" if what.startswith("MB") else "s", **runtimes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--replicas", default="1,10,100")
    parser.add_argument("--overlay", action="store_true", help="attach the services to an overlay network")
    parser.add_argument("--runtime", default="", help="OCI runtime for swarmpy's containers; Docker always uses runc")
    parser.add_argument("--only-create", action="store_true", help="leave out the removal and the update")
    args = parser.parse_args()
    if os.geteuid() != 0:
        print("skipped: needs root")
        return 0
    sizes = [int(n) for n in args.replicas.split(",")]
    asyncio.run(measure(sizes, args.rounds, args.runtime, overlay=args.overlay, only_create=args.only_create))
    return 0


if __name__ == "__main__":
    sys.exit(main())
