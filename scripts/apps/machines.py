"""The simulated machines of one side: the user's laptop with the registry, and the servers.

Their network has no route to any other, so nothing can reach a public registry.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.apps.registry import PORT, Registry
from scripts.apps.shell import Shell
from scripts.bench.dockers import START_TIMEOUT_S, DockerDaemon
from scripts.cluster import ROOT, STOP_TASKS, Cluster, Namespaces, Node, NodeLocation, until
from scripts.cluster.release import python_for
from scripts.cluster.sandbox import RUN_VARIABLE
from scripts.trial.hosts import BOOT, new_boot_id
from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from tests.support.docker_cli import config_directory
from tests.support.docker_registry import DockerRegistry
from tests.support.needs import DOCKER_CLIENTS, SEARCH_PATH, postgresql_programs

LAPTOP: Final = 100
"""The laptop's number on the network. Servers are numbered from 1."""


@dataclass(frozen=True)
class Site:
    """A network with a laptop. `home` has the laptop's files, and `output` receives the logs.

    `disks` has a directory for each server, which is that server's /srv.
    """

    network: Namespaces
    registry: Registry
    home: Path
    output: Path
    disks: Path

    @property
    def registry_host(self) -> str:
        return f"{self.network.address(LAPTOP)}:{PORT}"

    def shell(self, number: int, environ: Mapping[str, str]) -> Shell:
        """Return a shell on a machine, without the settings of the user who runs this program."""
        defaults = {
            **{name: os.environ[name] for name in (RUN_VARIABLE, "TMPDIR")},
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "PATH": f"{self.home}/bin:{DOCKER_CLIENTS}:{postgresql_programs()}:{SEARCH_PATH}",
            "DOCKER_CONFIG": str(config_directory()),
            DEFAULT_REGISTRY_VARIABLE: f"127.0.0.1:{PORT}" if number == LAPTOP else self.registry_host,
        }
        return Shell(self.network.locate(number), {**defaults, **environ}, self.home, self.output / "machines.txt")

    def install_cli(self, sources: Path) -> None:
        python = sys.executable if sources == ROOT else python_for(sources)
        program = self.home / "bin" / "swarmpy"
        program.parent.mkdir()
        program.write_text(f'#!/bin/sh\nPYTHONPATH="{sources}" exec "{python}" -P -m swarmpy "$@"\n')
        program.chmod(0o755)


@contextlib.contextmanager
def new_site(output: Path) -> Iterator[Site]:
    """Create a network, and start its registry. Use it inside `isolated_run`, which deletes the files."""
    output.mkdir(parents=True)
    with contextlib.closing(Namespaces()) as network:
        everywhere = NodeLocation("0.0.0.0", network.locate(LAPTOP).netns)
        with DockerRegistry(port=PORT, location=everywhere) as server:
            registry = Registry(server.storage)
            registry.publish_all()
            yield Site(network, registry, Path(tempfile.mkdtemp(prefix="home-")), output, Path(tempfile.mkdtemp()))


@contextlib.asynccontextmanager
async def running_dockerd(site: Site, number: int, wrap: Sequence[str] = ()) -> AsyncIterator[DockerDaemon]:
    options = (f"--registry-mirror=http://{site.registry_host}", f"--insecure-registry=http://{site.registry_host}")
    directory = Path(tempfile.mkdtemp()) / "docker"
    daemon = DockerDaemon(directory, site.network.locate(number), ("--storage-driver=overlay2", *options), wrap)
    (directory / "log").symlink_to(site.output / "dockerd.log")
    try:
        await start_dockerd(daemon)
        yield daemon
    finally:
        await asyncio.to_thread(daemon.stop)


async def start_dockerd(daemon: DockerDaemon) -> None:
    daemon.start()
    with contextlib.closing(daemon.api):
        await until(daemon.is_responding, what="dockerd responds", deadline_s=3 * START_TIMEOUT_S)


class Servers(Cluster):
    """A manager and its workers, which cannot see the laptop's files."""

    def __init__(self, site: Site, sources: Path, workers: int = 1) -> None:
        self._site = site
        root = Path(tempfile.mkdtemp())
        root.chmod(0o711)
        mounts = f'mount --bind "{site.disks}/$SWARMPY_HOSTNAME" /srv; mount -t tmpfs tmpfs "{site.home}"'
        super().__init__(
            workers=workers,
            network=site.network,
            root=root,
            options=(*STOP_TASKS, "--containerd", ""),
            environ={**os.environ, "TRIAL_ROOT": str(root), DEFAULT_REGISTRY_VARIABLE: site.registry_host},
            wrap=("unshare", "--mount", "sh", "-ec", mounts + BOOT, "sh"),
            sources=sources,
        )

    def new_node(self, *, name: str = "") -> Node:
        node = super().new_node(name=name)
        node.log_path = self._site.output / f"{node.name}.log"
        node.state_dir.mkdir(0o711)
        (self._site.disks / node.name).mkdir(exist_ok=True)
        (node.state_dir / "node.toml").write_text(f'[registry]\ninsecure = ["{self._site.registry_host}"]\n')
        new_boot_id(self.root, node)
        return node

    def shell(self, node: Node) -> Shell:
        environ = {"SWARMPY_STATE_DIR": str(node.state_dir), "DOCKER_HOST": f"unix://{node.state_dir}/run/docker.sock"}
        return self._site.shell(self.nodes.index(node) + 1, environ)

    async def reboot(self) -> None:
        """Shut all servers down as their systemd unit does, and boot them. Their tasks have nowhere to move."""
        await self.close()
        await asyncio.gather(*(self.shell(node).run("swarmpy", "system", "shutdown") for node in self.nodes))
        for number, node in enumerate(self.nodes, 1):
            node.terminate()
            await asyncio.to_thread(node.wait_stopped)
            self._site.network.reset(number)
            new_boot_id(self.root, node)
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            await node.ready()

    def stop(self) -> None:
        """Skip the clean shutdown. `discard` cuts the servers' power, since their data is about to be deleted."""
