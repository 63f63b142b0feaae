"""The time from an image that is built on the client until three nodes run it, beside Docker and Debian's registry.

    python -m scripts.bench deploy [--megabytes 500] [--rounds 3]
    python -m scripts.bench deploy --first [--builder buildah] [--without-docker]

Needs root. By default the image is a one-line change on a large base, and the nodes already run the previous version.
`stack deploy --build` is compared with `docker push` and `docker stack deploy`, and the service has the default update
settings: one task at a time. The time until the first new task runs is reported too.

With `--first`, each round has a new stack, and a large image of which neither side has seen a layer. The image is in
the client's dockerd, and `image push --swarm` takes the place of `docker push`. The CPU time and the peak memory of
our processes are reported, with the rates of the machine's hashing and disk, which set the floor.

On both sides the client is a fourth host. The two systems take turns, and their task lists are polled up to 0.25 s
apart. A round of `--first` takes three minutes on two cores.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, nullcontext
from dataclasses import astuple
from pathlib import Path
from typing import Final

from scripts.bench.application import BASE, Application, write_large_image
from scripts.bench.developer import (
    CLIENT_HOST_NUMBER,
    STACK,
    TIMEOUT_S,
    Deployment,
    Developer,
    Host,
    developer_with_swarm,
    load_base,
    wait_for_rollout,
)
from scripts.bench.dockers import SEARCH_PATH, DockerDaemon, DockerSwarm, default_runtimes, docker_unavailable_reason
from scripts.bench.leader_probe import LeaderProbe
from scripts.bench.report import median, print_table, report
from scripts.bench.usage import Usage, machine_rates, sample_usage
from scripts.cluster import NodeLocation, until
from tests.support.docker_registry import DockerRegistry
from tests.support.heartbeats import fast_heartbeats

NODES: Final = 3
TARGET_RATIO: Final = 0.5
_PROBE_INTERVAL_S: Final = 0.25
_REGISTRY_HOST_NUMBER: Final = 101
_DOCKERD_OPTIONS: Final = ("--storage-driver=overlay2", "--insecure-registry=10.83.0.0/24")


class DockerDeveloper:
    """Builds with a dockerd of its own, pushes to a registry, and deploys to a Docker swarm."""

    def __init__(self, manager: DockerDaemon, builder: DockerDaemon, registry: str, app: Application) -> None:
        self._manager, self._builder, self._registry, self._app = manager, builder, registry, app
        self._host = Host(builder.location, {**app.environ, "PATH": SEARCH_PATH, "DOCKER_BUILDKIT": "0"})

    async def load_base(self) -> None:
        archive = self._app.base_archive.with_name("docker-base.tar")
        await self._host.run("buildah", "push", "--quiet", BASE, f"docker-archive:{archive}:{BASE}")
        await self._docker(self._builder, "load", "--input", str(archive))

    async def load(self, archive: Path, name: str) -> None:
        await self._docker(self._builder, "load", "--input", str(archive))
        await self._docker(self._builder, "tag", name, f"{self._registry}/{name}")

    async def deploy_change(self) -> Deployment:
        self._app.edit()
        name = f"web:{self._app.version}"
        await self._docker(self._builder, "build", "--tag", f"{self._registry}/{name}", str(self._app.context))
        return await self.deploy_image(name)

    async def deploy_image(self, name: str) -> Deployment:
        image, before_bytes, started_s = f"{self._registry}/{name}", self._host.sent_bytes(), time.monotonic()
        await self._docker(self._builder, "push", image)
        await self._docker(
            self._manager, "stack", "deploy", "-c", self._app.write_stack(f"image: {image}", NODES), STACK
        )

        async def count_running() -> tuple[int, int]:
            tasks = await self._manager.api.call("GET", "/tasks")
            images = [task["Spec"]["ContainerSpec"]["Image"] for task in tasks if task["Status"]["State"] == "running"]
            new_count = sum(running.partition("@")[0] == image for running in images)
            return new_count, len(images) - new_count

        times_s = await wait_for_rollout(count_running, NODES, started_s)
        return Deployment(*times_s, self._host.sent_bytes() - before_bytes)

    async def remove_stack(self) -> None:
        """Remove the service first, because `docker stack rm` can fail if a task still uses the stack's network."""

        async def has_no_tasks() -> bool:
            return not await self._manager.api.call("GET", "/tasks")

        async def is_gone() -> bool:
            return all(
                network["Name"] != f"{STACK}_default" for network in await self._manager.api.call("GET", "/networks")
            )

        await self._docker(self._manager, "service", "rm", f"{STACK}_web")
        await until(has_no_tasks, what="Docker has removed the stack's tasks", deadline_s=TIMEOUT_S)
        await self._docker(self._manager, "stack", "rm", STACK)
        await until(is_gone, what="Docker has removed the stack's network", deadline_s=TIMEOUT_S)

    async def _docker(self, daemon: DockerDaemon, *arguments: str) -> float:
        return await self._host.run("docker", "--host", f"unix://{daemon.socket}", *arguments)


@asynccontextmanager
async def client_dockerd(directory: Path, location: NodeLocation) -> AsyncIterator[DockerDaemon]:
    daemon = DockerDaemon(directory, location, _DOCKERD_OPTIONS)
    daemon.start()
    with ExitStack() as cleanup:
        for step in (daemon.unmount, daemon.stop, daemon.api.close):
            cleanup.callback(step)
        await until(daemon.is_responding, what="the client's dockerd responds", deadline_s=TIMEOUT_S)
        yield daemon


@asynccontextmanager
async def developer_with_docker(app: Application, directory: Path) -> AsyncIterator[DockerDeveloper]:
    async with DockerSwarm(NODES, _DOCKERD_OPTIONS, role="Worker") as swarm:
        with DockerRegistry(location=swarm.network.locate(_REGISTRY_HOST_NUMBER)) as registry:
            async with client_dockerd(directory / "dockerd", swarm.network.locate(CLIENT_HOST_NUMBER)) as builder:
                yield DockerDeveloper(swarm.daemons[0], builder, registry.host, app)


async def measure_first(directory: Path, megabytes: int, rounds: int, builder: str, *, with_docker: bool) -> None:
    app, archive, probe = Application(directory, 0), directory / "large.tar", LeaderProbe(_PROBE_INTERVAL_S)
    results: defaultdict[str, list[Deployment]] = defaultdict(list)
    usages: list[dict[str, Usage]] = []
    rates = await asyncio.to_thread(machine_rates, directory)
    async with (
        developer_with_swarm(app, NODES) as ours,
        client_dockerd(directory / "our-dockerd", ours.host.location) as dockerd,
        developer_with_docker(app.checkout("docker"), directory) if with_docker else nullcontext() as docker,
        fast_heartbeats(ours.cluster),
    ):
        runtimes = await default_runtimes(ours.cluster.manager)
        ours.host.environ["DOCKER_HOST"] = f"unix://{dockerd.socket}"
        load = ("load", f"--input={archive}") if builder == "docker" else ("pull", f"docker-archive:{archive}")
        for number in range(rounds):
            name = f"localhost/large:{number}"
            await asyncio.to_thread(write_large_image, archive, name, megabytes, number)
            await asyncio.gather(ours.host.run(builder, *load), *([docker.load(archive, name)] if docker else []))
            archive.unlink()
            await asyncio.to_thread(os.sync)
            async with probe.watching(ours.cluster), sample_usage(_process_groups(ours, dockerd)) as usage:
                results["swarmpy"].append(await ours.deploy_image(name, builder))
            usages.append(usage)
            print(f"swarmpy: {results['swarmpy'][-1].seconds:.2f} s; so far {probe.results()}", flush=True)
            await ours.remove_stack()
            if docker:
                await asyncio.to_thread(os.sync)
                results["Docker"].append(await docker.deploy_image(name))
                print(f"Docker: {results['Docker'][-1].seconds:.2f} s", flush=True)
                await docker.remove_stack()
    _print_usages(usages)
    medians = _print_deployments(results)
    peer_s = medians["Docker"].seconds if with_docker else None
    details = {"megabytes": megabytes, "builder": builder, **runtimes, **rates, **probe.results()}
    report("first_deploy", medians["swarmpy"].seconds, peer_s, "s", target=TARGET_RATIO, **details)


def _process_groups(ours: Developer, dockerd: DockerDaemon) -> dict[str, Callable[[], Iterable[int]]]:
    programs = {
        pid: Path(f"/proc/{pid}/comm").read_text().strip() for node in ours.cluster.nodes for pid in node.processes()
    }
    return {
        "the client's dockerd": lambda: [dockerd.pid],
        "the client": lambda: [ours.host.last_pid],
        "the nodes' swarmpy": lambda: [pid for pid, program in programs.items() if program != "containerd"],
        "the nodes' containerd": lambda: [pid for pid, program in programs.items() if program == "containerd"],
    }


def _print_usages(rounds: Sequence[Mapping[str, Usage]]) -> None:
    print_table(
        ("processes", "CPU s", "peak MB"),
        [
            (name, median([usage[name].cpu_s for usage in rounds]), median([usage[name].peak_mb for usage in rounds]))
            for name in rounds[0]
        ],
    )


def _print_deployments(results: Mapping[str, Sequence[Deployment]]) -> dict[str, Deployment]:
    """Print each system's medians, and return them."""
    medians = {
        system: Deployment(
            round(median([deployment.seconds for deployment in deployments]), 3),
            round(median([deployment.first_task_s for deployment in deployments]), 3),
            round(median([deployment.sent_bytes for deployment in deployments])),
        )
        for system, deployments in results.items()
    }
    headers = ("system", "all tasks s", "first task s", "sent bytes")
    print_table(headers, [(system, *astuple(deployment)) for system, deployment in medians.items()])
    return medians


async def measure_change(directory: Path, megabytes: int, rounds: int) -> None:
    app = await asyncio.to_thread(Application, directory, megabytes)
    await load_base(app)
    async with AsyncExitStack() as stack:
        developer = await stack.enter_async_context(developer_with_swarm(app, NODES))
        systems = {"swarmpy": developer.deploy_change}
        runtimes = await default_runtimes(developer.cluster.manager)
        if reason := docker_unavailable_reason():
            print(f"Docker is skipped: {reason}")
        else:
            docker = await stack.enter_async_context(developer_with_docker(app.checkout("docker"), directory))
            await docker.load_base()
            systems["Docker"] = docker.deploy_change
        async with asyncio.TaskGroup() as group:  # the first deployments ship the base image, and are not timed
            for deploy in systems.values():
                group.create_task(deploy())
        changes: dict[str, list[Deployment]] = {name: [] for name in systems}
        for _ in range(rounds):
            for name, deploy in systems.items():
                await asyncio.to_thread(os.sync)
                changes[name].append(await deploy())
                print(f"{name}: {changes[name][-1].seconds:.2f} s", flush=True)
    medians = _print_deployments(changes)
    ours, peer = medians["swarmpy"], medians.get("Docker")
    report("deploy", ours.seconds, peer.seconds if peer else None, "s", megabytes=megabytes, **runtimes)
    report(
        "deploy_first_task",
        ours.first_task_s,
        peer.first_task_s if peer else None,
        "s",
        megabytes=megabytes,
        **runtimes,
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500, help="size of the image")
    parser.add_argument("--first", action="store_true", help="deploy a new image in each round, instead of a change")
    parser.add_argument("--builder", choices=("docker", "buildah"), default="docker", help="with --first: our source")
    parser.add_argument("--without-docker", action="store_true", help="with --first: leave out Docker Swarm's turns")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="deploy-") as directory:
        if not options.first:
            asyncio.run(measure_change(Path(directory), options.megabytes, options.rounds))
        elif reason := docker_unavailable_reason():
            print(f"skipped: {reason}")
        else:
            sizes = (options.megabytes, options.rounds)
            asyncio.run(measure_first(Path(directory), *sizes, options.builder, with_docker=not options.without_docker))
    return 0


if __name__ == "__main__":
    sys.exit(main())
