"""A one-line change on a large base image, from the end of its build until all tasks on three nodes are replaced.

    python -m scripts.bench deploy [--megabytes 500] [--rounds 3]

Needs root. Compares `stack deploy --build` with `docker push` to Debian's registry and `docker stack deploy`. On both
sides the client is a fourth host, the nodes already run the previous version, and the service has the default update
settings: one task at a time. The two systems take turns, and their task lists are polled up to 0.25 s apart.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from scripts.bench.application import BASE, Application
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
from scripts.bench.report import median, print_table, report
from scripts.cluster import until
from tests.support.docker_registry import DockerRegistry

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

    async def deploy_change(self) -> Deployment:
        self._app.edit()
        image, before_bytes = f"{self._registry}/web:{self._app.version}", self._host.sent_bytes()
        file = self._app.write_stack(f"image: {image}", NODES)
        built_at_s = await self._docker(self._builder, "build", "--tag", image, str(self._app.context))
        await self._docker(self._builder, "push", image)
        await self._docker(self._manager, "stack", "deploy", "-c", file, STACK)

        async def are_replaced() -> bool:
            running = [
                one for one in await self._manager.api.call("GET", "/tasks") if one["Status"]["State"] == "running"
            ]
            return [one["Spec"]["ContainerSpec"]["Image"].partition("@")[0] for one in running] == [image] * NODES

        await until(are_replaced, what="all of Docker's tasks are replaced", deadline_s=TIMEOUT_S)
        return Deployment(time.monotonic() - built_at_s, self._host.sent_bytes() - before_bytes)

    async def _docker(self, daemon: DockerDaemon, *arguments: str) -> float:
        return await self._host.run("docker", "--host", f"unix://{daemon.socket}", *arguments)


@asynccontextmanager
async def developer_with_docker(app: Application, directory: Path) -> AsyncIterator[DockerDeveloper]:
    async with DockerSwarm(NODES, _DOCKERD_OPTIONS, role="Worker") as swarm, AsyncExitStack() as cleanup:
        registry = cleanup.enter_context(DockerRegistry(location=swarm.network.locate(_REGISTRY_HOST_NUMBER)))
        builder = DockerDaemon(directory / "dockerd", swarm.network.locate(CLIENT_HOST_NUMBER), _DOCKERD_OPTIONS)
        builder.start()
        for step in (builder.unmount, builder.stop, builder.api.close):
            cleanup.callback(step)
        await until(builder.is_responding, what="the client's dockerd responds", deadline_s=TIMEOUT_S)
        developer = DockerDeveloper(swarm.daemons[0], builder, registry.host, app)
        await developer.load_base()
        yield developer


async def measure(directory: Path, megabytes: int, rounds: int) -> None:
    app = await asyncio.to_thread(Application, directory, megabytes)
    await load_base(app)
    async with AsyncExitStack() as stack:
        systems = {"swarmpy": (await stack.enter_async_context(developer_with_swarm(app, NODES))).deploy_change}
        if reason := docker_unavailable_reason():
            print(f"Docker is skipped: {reason}")
        else:
            docker = await stack.enter_async_context(developer_with_docker(app.checkout("docker"), directory))
            systems["Docker"] = docker.deploy_change
        async with asyncio.TaskGroup() as group:  # the first deployments ship the base image, and are not timed
            first = {name: group.create_task(deploy()) for name, deploy in systems.items()}
        changes: dict[str, list[Deployment]] = {name: [] for name in systems}
        for _ in range(rounds):
            for name, deploy in systems.items():
                await asyncio.to_thread(os.sync)
                changes[name].append(await deploy())
                print(f"{name}: {changes[name][-1].seconds:.2f} s", flush=True)
    seconds = {name: round(median([one.seconds for one in some]), 3) for name, some in changes.items()}
    print_table(
        ("system", "change s", "change: sent bytes", "first deploy: sent bytes"),
        [
            (name, seconds[name], median([one.sent_bytes for one in some]), first[name].result().sent_bytes)
            for name, some in changes.items()
        ],
    )
    report("deploy", seconds["swarmpy"], seconds.get("Docker"), "s", target=TARGET_RATIO, megabytes=megabytes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500, help="size of the base image")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="deploy-") as directory:
        asyncio.run(measure(Path(directory), options.megabytes, options.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
