"""Docker Compose and swarmpy behind one interface, each operated with the commands that its users type."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from scripts.apps.machines import LAPTOP, Servers, Site, running_dockerd, start_dockerd
from scripts.apps.shell import Shell
from scripts.bench.developer import USER_PORT
from scripts.bench.dockers import DockerApi, DockerDaemon
from scripts.cluster import Node, until
from swarmpy.deploy.packing.project_volumes import project_volume_name
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.spec.service_spec import STACK_LABEL


@dataclass(frozen=True)
class Container:
    """A running container. `service` is its name in the Compose file."""

    id: str
    service: str
    pid: int
    image_id: str
    environment: tuple[str, ...]


class Engine(Protocol):
    """Runs projects. A project is given as a shell in its directory, which has the project's name.

    A command that fails raises `CommandError`.
    """

    site: Site
    shells: Mapping[str, Shell]
    """A shell on each machine, including `laptop`."""

    async def deploy(self, project: Shell, *, pull: str = "", prune: bool = False) -> str:
        """Build and deploy, and return the output. `pull` names a service whose tag the user has just pushed."""

    async def remove(self, project: Shell, *, volumes: bool = False) -> None: ...

    async def restart(self, project: Shell) -> None:
        """Restart each container."""

    async def resume(self, project: Shell) -> None:
        """Do what the user has to do after a crash or a reboot."""

    async def reboot(self) -> None: ...

    async def containers(self, project: Shell) -> list[Container]: ...

    def storage_for(self, project: Shell, source: str) -> list[Path]:
        """Return where each server would keep the files of a bind mount source in /srv or in the project."""

    async def has_issue(self, project: Shell) -> bool:
        """Return whether an issue names one of the project's services."""

    async def describe(self, project: Shell) -> None:
        """Add the containers' states and logs to the transcript."""


class Compose:
    """Compose on one server, which has the projects' files."""

    def __init__(self, site: Site, daemon: DockerDaemon) -> None:
        self.site, self._daemon = site, daemon
        # The classic builder, because Compose refuses conda-forge's buildx, which reports no version.
        environ = {"DOCKER_HOST": f"unix://{daemon.socket}", "DOCKER_BUILDKIT": "0"}
        self.shells: Mapping[str, Shell] = {"laptop": site.shell(LAPTOP, environ)}

    async def deploy(self, project: Shell, *, pull: str = "", prune: bool = False) -> str:
        if pull:
            await project.run("docker-compose", "pull", "--quiet", pull)
        options = ["--remove-orphans"] if prune else []
        return await project.run("docker-compose", "up", "--detach", "--build", "--quiet-pull", *options)

    async def remove(self, project: Shell, *, volumes: bool = False) -> None:
        await project.run("docker-compose", "down", *(["--volumes"] if volumes else []))

    async def restart(self, project: Shell) -> None:
        await project.run("docker-compose", "restart")

    async def resume(self, project: Shell) -> None:
        await project.run("docker-compose", "start")  # starts the services that have no restart policy

    async def reboot(self) -> None:
        await asyncio.to_thread(self._daemon.stop)
        self._daemon.unmount()
        self.site.network.reset(1)
        await start_dockerd(self._daemon)

    async def containers(self, project: Shell) -> list[Container]:
        labels = ("com.docker.compose.project", "com.docker.compose.service")
        return await _list_containers(self._daemon.socket, project.directory.name, *labels)

    def storage_for(self, project: Shell, source: str) -> list[Path]:
        return _on_disks(self.site, source) or [project.directory / source]

    async def has_issue(self, project: Shell) -> bool:
        return False

    async def describe(self, project: Shell) -> None:
        await project.run("sh", "-c", "docker-compose ps --all; docker-compose logs --tail=30")


class Swarmpy:
    """swarmpy on several servers. The laptop builds with Docker, and deploys through the user port."""

    def __init__(self, site: Site, servers: Servers, laptop: Shell) -> None:
        self.site, self._servers = site, servers
        self.shells: Mapping[str, Shell] = {"laptop": laptop} | {
            node.name: servers.shell(node) for node in servers.nodes
        }

    async def deploy(self, project: Shell, *, pull: str = "", prune: bool = False) -> str:
        if pull:  # as under Compose, a service with data keeps its image until the user asks
            await project.run("swarmpy", "stack", "deploy", "--resolve-image=always", project.directory.name, pull)
        builds = "build:" in (project.directory / "compose.yaml").read_text()
        options = (["--build"] if builds else []) + (["--prune"] if prune else [])
        # A deploy that drops a port on purpose waits for half of the deadline.
        command = ("swarmpy", "stack", "deploy", *options, project.directory.name)
        return await project.run(*command, timeout_s=DEFAULT_DEADLINE_S)

    async def remove(self, project: Shell, *, volumes: bool = False) -> None:
        await project.run(
            "swarmpy", "stack", "rm", *(["--volumes", "--yes"] if volumes else []), project.directory.name
        )

    async def restart(self, project: Shell) -> None:
        by_node = {node.name: await self._containers_on(node, project) for node in self._servers.nodes}
        for name, containers in by_node.items():
            if containers:
                shell = replace(self.shells[name], transcript=project.transcript)
                await shell.run("swarmpy", "restart", *(container.id for container in containers))

    async def resume(self, project: Shell) -> None:
        """Do nothing: a swarm must recover by itself."""

    async def reboot(self) -> None:
        await self._servers.reboot()

    async def containers(self, project: Shell) -> list[Container]:
        return [container for node in self._servers.nodes for container in await self._containers_on(node, project)]

    def storage_for(self, project: Shell, source: str) -> list[Path]:
        volume = Path("volumes", project_volume_name(project.directory.name, source), "_data")
        return _on_disks(self.site, source) or [node.state_dir / volume for node in self._servers.nodes]

    async def has_issue(self, project: Shell) -> bool:
        return f"{project.directory.name}_" in await project.run("swarmpy", "alert", "issues")

    async def describe(self, project: Shell) -> None:
        script = "swarmpy stack ps --no-trunc $0; swarmpy stack logs --tail=30 $0; swarmpy alert issues"
        await project.run("sh", "-c", script, project.directory.name)

    async def _containers_on(self, node: Node, project: Shell) -> list[Container]:
        socket = node.state_dir / "run" / "docker.sock"
        return await _list_containers(socket, project.directory.name, STACK_LABEL, "com.docker.swarm.service.name")


@contextlib.asynccontextmanager
async def running_compose(site: Site) -> AsyncIterator[Engine]:
    (disk := site.disks / "server").mkdir()
    wrap = ("unshare", "--mount", "sh", "-ec", f'mount --bind "{disk}" /srv; exec "$@"', "sh")
    async with running_dockerd(site, 1, wrap) as daemon:
        yield Compose(site, daemon)


@contextlib.asynccontextmanager
async def running_swarmpy(site: Site, sources: Path, workers: int = 1) -> AsyncIterator[Engine]:
    """Start a swarm with default settings. Both its nodes and its client run `sources`."""
    site.install_cli(sources)
    async with Servers(site, sources, workers) as servers, running_dockerd(site, LAPTOP) as builder:
        manager = servers.shell(servers.manager)
        await manager.run("swarmpy", "swarm", "update", f"--user-port={USER_PORT}")
        token = await manager.run("sh", "-c", "swarmpy token create --role=admin laptop 2>/dev/null", quiet=True)
        await until(lambda: USER_PORT in servers.manager.listening_ports(), what="the user port is open")
        access = {"SWARMPY_HOST": servers.manager.address, "SWARMPY_TOKEN": token.strip()}
        yield Swarmpy(site, servers, site.shell(LAPTOP, access | {"DOCKER_HOST": f"unix://{builder.socket}"}))


def _on_disks(site: Site, source: str) -> list[Path]:
    return [disk / Path(source).relative_to("/srv") for disk in site.disks.iterdir() if source.startswith("/")]


async def _list_containers(socket: Path, project: str, project_label: str, service_label: str) -> list[Container]:
    found = []
    with contextlib.closing(DockerApi(socket)) as api:
        for row in await api.call("GET", "/containers/json"):
            if row["Labels"].get(project_label) == project:
                details = await api.call("GET", f"/containers/{row['Id']}/json")
                service = row["Labels"][service_label].removeprefix(f"{project}_")
                if pid := details["State"]["Pid"]:
                    found.append(Container(row["Id"], service, pid, details["Image"], tuple(details["Config"]["Env"])))
    return found
