"""One server under swarmpy, and one under Docker Swarm with Traefik, which `server` fills with the same stacks."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Protocol

from scripts.bench.dockers import START_TIMEOUT_S, DockerDaemon
from scripts.cluster import Namespaces, Node, NodeLocation, until
from scripts.cluster.node import RELEASE_VARIABLE, STOP_TASKS, node_python
from scripts.trial.disks import Disk
from swarmpy.daemon.node_file import NAME as NODE_FILE
from swarmpy.worker.volume.mount_syscalls import mount, unmount_below
from tests.support.images import Entry, busybox_image, write_docker_tar

IMAGE: Final = "127.0.0.1:1/app:1"
"""Its registry is a closed local port, so neither side waits for a network."""
HTTPS_PORT: Final = 443
_TRAEFIK_IMAGE: Final = "127.0.0.1:1/traefik:1"
_PROXY_NETWORK: Final = "proxy"
_LOADER_DIRECTORIES: Final = tuple(filter(os.path.exists, ("/lib", "/lib64")))
"""Traefik's program needs the machine's dynamic loader."""
_BOOT: Final = 'mount --make-rprivate /proc; mount --bind "$0" /proc/sys/kernel/random/boot_id; exec "$@"'
"""Gives a mount namespace the boot ID in the file `$0`."""


class Server(Protocol):
    """A swarm of one node, whose files are all under `directory`."""

    directory: Path
    location: NodeLocation

    @property
    def cli(self) -> tuple[str, ...]:
        """The command that talks to this server, without a subcommand."""

    async def set_up(self) -> None:
        """Boot the server for the first time, create the swarm, and load `IMAGE`."""

    async def start_proxy(self) -> None:
        """Start what serves the routes."""

    def add_route(self, stack: dict[str, Any], host: str) -> None:
        """Change a stack file so that HTTPS requests for `host` reach port 80 of its service `web`."""

    def shut_down(self) -> None: ...
    def boot(self) -> None: ...


async def run(server: Server, *args: str) -> str:
    """Run a CLI command and return its output. Raises RuntimeError if it fails."""
    done = await asyncio.to_thread(subprocess.run, [*server.cli, *args], capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(args)}` failed: {done.stderr.strip()}")
    return done.stdout


async def _load(server: Server, image: str, *files: Entry) -> None:
    archive = server.directory.with_name("image.tar")
    write_docker_tar(archive, {image: busybox_image(files=files, docker=True)})
    await run(server, "load", "--input", str(archive))


class SwarmpyServer:
    """A node with the default settings, apart from its OCI runtime."""

    def __init__(self, directory: Path, location: NodeLocation, runtime: str = "") -> None:
        self.directory, self.location, self._runtime = directory, location, runtime
        self._boot_id = directory.with_name("boot-id")
        wrap = ("unshare", "--mount", "--propagation=unchanged", "sh", "-ec", _BOOT, str(self._boot_id))
        options, log = (*STOP_TASKS, "--containerd", ""), directory.with_name("log")
        self.node = Node("server", location, directory / "state", log_path=log, options=options, wrap=wrap)

    @property
    def cli(self) -> tuple[str, ...]:
        release = os.environ.get(RELEASE_VARIABLE)
        program = (f"{release}/bin/swarmpy",) if release else (*node_python(), "-m", "swarmpy")
        return (*program, "--state-dir", str(self.node.state_dir))

    async def set_up(self) -> None:
        if self._runtime:
            self.node.state_dir.mkdir(mode=0o711)
            (self.node.state_dir / NODE_FILE).write_text(f'[containers]\nruntime = "{self._runtime}"\n')
        self.boot()
        await self.node.ready()
        await run(self, "swarm", "init", "--mesh=false")  # one node sends nothing through it, and needs no WireGuard
        await _load(self, IMAGE)

    async def start_proxy(self) -> None:
        """A node starts its HAProxy for the first route."""

    def add_route(self, stack: dict[str, Any], host: str) -> None:
        stack["services"]["web"]["x-swarmpy"] = {"routes": [f"{host}:80,tls=internal"]}

    def shut_down(self) -> None:
        self.node.terminate()
        self.node.wait_stopped()

    def boot(self) -> None:
        self._boot_id.write_text(f"{uuid.uuid4()}\n")
        self.node.start()


class DockerServer:
    """A dockerd with the default settings. Traefik runs as a service, and finds its routes in the services' labels."""

    def __init__(self, directory: Path, location: NodeLocation, runtime: str = "") -> None:
        self.directory, self.location = directory, location
        options = (f"--add-runtime={runtime}={shutil.which(runtime)}", f"--default-runtime={runtime}")
        self._daemon = DockerDaemon(directory / "state", location, options if runtime else ())

    @property
    def cli(self) -> tuple[str, ...]:
        return "docker", "--host", f"unix://{self._daemon.socket}"

    async def set_up(self) -> None:
        self.boot()
        await until(self._daemon.is_responding, what="dockerd responds", deadline_s=START_TIMEOUT_S)
        self._daemon.api.close()
        await run(self, "swarm", "init", "--advertise-addr", self.location.address)
        await _load(self, IMAGE)

    async def start_proxy(self) -> None:
        traefik = await asyncio.to_thread(Path(shutil.which("traefik") or "traefik").read_bytes)
        await _load(self, _TRAEFIK_IMAGE, Entry("bin/traefik", traefik, 0o755))
        await run(self, "network", "create", "--driver=overlay", _PROXY_NETWORK)
        await run(
            self,
            *("service", "create", "--detach", "--no-resolve-image", "--name=traefik", f"--network={_PROXY_NETWORK}"),
            f"--publish=mode=host,published={HTTPS_PORT},target={HTTPS_PORT}",
            f"--mount=type=bind,source={self._daemon.socket},target=/var/run/docker.sock",
            *(f"--mount=type=bind,source={path},target={path},readonly" for path in _LOADER_DIRECTORIES),
            *(_TRAEFIK_IMAGE, "traefik", "--global.checknewversion=false", "--global.sendanonymoususage=false"),
            *("--providers.swarm.exposedbydefault=false", f"--providers.swarm.network={_PROXY_NETWORK}"),
            f"--entrypoints.https.address=:{HTTPS_PORT}",
        )

    def add_route(self, stack: dict[str, Any], host: str) -> None:
        name, web = host.partition(".")[0], stack["services"]["web"]
        labels: Mapping[str, str] = {
            "traefik.enable": "true",
            f"traefik.http.routers.{name}.rule": f"Host(`{host}`)",
            f"traefik.http.routers.{name}.tls": "true",
            f"traefik.http.services.{name}.loadbalancer.server.port": "80",
        }
        web |= {"networks": ["default", _PROXY_NETWORK], "deploy": {"labels": labels}}
        stack["networks"] = {_PROXY_NETWORK: {"external": True}}

    def shut_down(self) -> None:
        self._daemon.stop()

    def boot(self) -> None:
        (run_directory := self._daemon.socket.with_name("exec")).mkdir(exist_ok=True)
        mount("tmpfs", str(run_directory), "tmpfs", 0, "mode=700")  # as /run is
        self._daemon.start()


def write_stack(server: Server, name: str, stack: dict[str, Any], host: str) -> Path:
    """Add a route to a stack, write its file, and return the path."""
    server.add_route(stack, host)
    (path := server.directory.with_name(name)).mkdir()
    (path / "compose.yaml").write_text(json.dumps(stack))
    return path / "compose.yaml"


class Machine:
    """A network namespace and a disk that nothing else writes to, for one server."""

    def __init__(self, network: Namespaces, directory: Path) -> None:
        self._network, self.directory = network, directory
        self.location = network.locate(1)

    def written_bytes(self) -> int:
        """Flush the file system, and return how much has been written to its device."""
        subprocess.run(["sync", "--file-system", self.directory], check=True)
        device = self.directory.stat().st_dev
        return 512 * int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6])

    def reset(self) -> None:
        """Remove the mounts and the network devices of a server that has shut down, as a reboot does."""
        if problems := unmount_below(self.directory):
            raise RuntimeError("; ".join(problems))
        self._network.reset(1)


@contextlib.contextmanager
def new_machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory() as top, contextlib.closing(Namespaces()) as network:
        Path(top).chmod(0o711)
        disk = Disk(Path(top, "disk.img"), Path(top, "disk"))
        disk.create()
        try:
            subprocess.run(["mount", "--make-shared", disk.directory], check=True)  # as under systemd
            subprocess.run(["mount", "-o", "remount,noinit_itable", disk.directory], check=True)  # no background writes
            yield Machine(network, disk.directory)
        finally:
            unmount_below(Path(top))


@contextlib.asynccontextmanager
async def running(server: Server) -> AsyncIterator[Server]:
    try:
        await server.set_up()
        yield server
    finally:
        await asyncio.to_thread(server.shut_down)
