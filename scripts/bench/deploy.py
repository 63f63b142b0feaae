"""The time from an image that is built on the client until three nodes run it, beside Docker and Debian's registry.

    python -m scripts.bench deploy [--megabytes 500] [--rounds 3]
    python -m scripts.bench deploy --first [--builder buildah]

Needs root. By default the image is a one-line change on a large base, and the nodes already run the previous version.
`stack deploy --build` is compared with `docker push` and `docker stack deploy`, and the service has the default update
settings: one task at a time.

With `--first`, each round has a new stack, and a large image of which neither side has seen a layer. The image is in
the client's dockerd, and `image push --swarm` takes the place of `docker push`.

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
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from scripts.bench.application import BASE, Application, write_large_image
from scripts.bench.developer import (
    CLIENT_HOST_NUMBER,
    STACK,
    TIMEOUT_S,
    Deployment,
    Host,
    developer_with_swarm,
    load_base,
)
from scripts.bench.dockers import SEARCH_PATH, DockerDaemon, DockerSwarm, docker_unavailable_reason
from scripts.bench.leader_probe import LeaderProbe
from scripts.bench.report import median, print_table, report
from scripts.cluster import NodeLocation, until
from tests.support.docker_registry import DockerRegistry
from tests.support.heartbeats import fast_heartbeats

NODES: Final = 3
TARGET_RATIO: Final = 0.5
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

        async def are_replaced() -> bool:
            running = [
                task for task in await self._manager.api.call("GET", "/tasks") if task["Status"]["State"] == "running"
            ]
            return [task["Spec"]["ContainerSpec"]["Image"].partition("@")[0] for task in running] == [image] * NODES

        await until(are_replaced, what="all of Docker's tasks are replaced", deadline_s=TIMEOUT_S)
        return Deployment(time.monotonic() - started_s, self._host.sent_bytes() - before_bytes)

    async def remove_stack(self) -> None:
        await self._docker(self._manager, "stack", "rm", STACK)

        async def is_gone() -> bool:
            return all(
                network["Name"] != f"{STACK}_default" for network in await self._manager.api.call("GET", "/networks")
            )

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


async def measure_first(directory: Path, megabytes: int, rounds: int, builder: str) -> None:
    app, archive, probe = Application(directory, 0), directory / "large.tar", LeaderProbe()
    results: dict[str, list[Deployment]] = {"swarmpy": [], "Docker": []}
    async with (
        developer_with_swarm(app, NODES) as ours,
        client_dockerd(directory / "our-dockerd", ours.host.location) as dockerd,
        developer_with_docker(app.checkout("docker"), directory) as docker,
        fast_heartbeats(ours.cluster),
    ):
        ours.host.environ["DOCKER_HOST"] = f"unix://{dockerd.socket}"
        load = ("load", f"--input={archive}") if builder == "docker" else ("pull", f"docker-archive:{archive}")
        for number in range(rounds):
            name = f"localhost/large:{number}"
            await asyncio.to_thread(write_large_image, archive, name, megabytes, number)
            await asyncio.gather(ours.host.run(builder, *load), docker.load(archive, name))
            await asyncio.to_thread(os.sync)
            async with probe.watching(ours.cluster):
                results["swarmpy"].append(await ours.deploy_image(name, builder))
            print(f"swarmpy: {results['swarmpy'][-1].seconds:.2f} s; so far {probe.results()}", flush=True)
            await ours.remove_stack()
            await asyncio.to_thread(os.sync)
            results["Docker"].append(await docker.deploy_image(name))
            print(f"Docker: {results['Docker'][-1].seconds:.2f} s", flush=True)
            await docker.remove_stack()
    seconds = {
        system: round(median([deployment.seconds for deployment in some]), 3) for system, some in results.items()
    }
    print_table(
        ("system", "first deploy s", "sent bytes"),
        [
            (system, seconds[system], median([deployment.sent_bytes for deployment in some]))
            for system, some in results.items()
        ],
    )
    details = {"megabytes": megabytes, "builder": builder, **probe.results()}
    report("first_deploy", seconds["swarmpy"], seconds["Docker"], "s", **details)


async def measure_change(directory: Path, megabytes: int, rounds: int) -> None:
    app = await asyncio.to_thread(Application, directory, megabytes)
    await load_base(app)
    async with AsyncExitStack() as stack:
        systems = {"swarmpy": (await stack.enter_async_context(developer_with_swarm(app, NODES))).deploy_change}
        if reason := docker_unavailable_reason():
            print(f"Docker is skipped: {reason}")
        else:
            docker = await stack.enter_async_context(developer_with_docker(app.checkout("docker"), directory))
            await docker.load_base()
            systems["Docker"] = docker.deploy_change
        async with asyncio.TaskGroup() as group:  # the first deployments ship the base image, and are not timed
            first = {name: group.create_task(deploy()) for name, deploy in systems.items()}
        changes: dict[str, list[Deployment]] = {name: [] for name in systems}
        for _ in range(rounds):
            for name, deploy in systems.items():
                await asyncio.to_thread(os.sync)
                changes[name].append(await deploy())
                print(f"{name}: {changes[name][-1].seconds:.2f} s", flush=True)
    seconds = {name: round(median([deployment.seconds for deployment in some]), 3) for name, some in changes.items()}
    print_table(
        ("system", "change s", "change: sent bytes", "first deploy: sent bytes"),
        [
            (
                name,
                seconds[name],
                median([deployment.sent_bytes for deployment in some]),
                first[name].result().sent_bytes,
            )
            for name, some in changes.items()
        ],
    )
    report("deploy", seconds["swarmpy"], seconds.get("Docker"), "s", target=TARGET_RATIO, megabytes=megabytes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500, help="size of the image")
    parser.add_argument("--first", action="store_true", help="deploy a new image in each round, instead of a change")
    parser.add_argument("--builder", choices=("docker", "buildah"), default="docker", help="with --first: our source")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="deploy-") as directory:
        if not options.first:
            asyncio.run(measure_change(Path(directory), options.megabytes, options.rounds))
        elif reason := docker_unavailable_reason():
            print(f"skipped: {reason}")
        else:
            asyncio.run(measure_first(Path(directory), options.megabytes, options.rounds, options.builder))
    return 0


if __name__ == "__main__":
    sys.exit(main())
