"""The simulated machines on which the documentation's commands are run.

The first is the server that the pages assume: a manager with containers, on its own network, with its state in
/var/lib/swarmpy. The second is not in a swarm. Files that the pages mention are in the reader's working directory, and
one local registry replaces all others.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import sys
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from scripts.cluster import ROOT, STOP_TASKS, Cluster, Namespaces, Node
from scripts.cluster.polling import until
from scripts.cluster.sandbox import NO_DOCKER_HUB
from swarmpy.client.waiting import tasks_gone
from swarmpy.daemon.node_file import NAME
from swarmpy.worker.machine.namespace import open_in
from tests.support.docker_registry import USER, DockerRegistry
from tests.support.images import BuiltImage, Entry, busybox_image, push, write_layout_tar
from tests.support.overlay_swarm import load_images
from tests.support.terminal import CTRL_C, TerminalSession

REGISTRY_PORT: Final = 5000
_IMAGES: Final = ("nginx:latest", "nginx:1.25", "busybox:latest", "postgres:latest", "tools:3")
_JOBS: Final = ("migrate", "resize", "backup")
_FILES: Final = {
    "site.conf": "server { listen 80; }\n",
    "new-password": "hunter3",
    "compose.yaml": "services:\n  web: {image: nginx}\n",
    "shop.yaml": "services:\n  web: {image: 'registry.example:5000/shop:1'}\n",
    "programs/date": "#!/bin/sh\necho 2026-01-31\n",
    # The machines share a file system, so a symlink can emulate `-L LOCAL:REMOTE`.
    "programs/ssh": """#!/bin/sh
while getopts fNTL: flag; do [ "$flag" != L ] || ln -s "${OPTARG#*:}" "${OPTARG%%:*}"; done
""",
}
_SETTINGS: Final = f"""
[registry]
mirrors."docker.io" = ["http://127.0.0.1:{REGISTRY_PORT}"]
insecure = ["registry.example:{REGISTRY_PORT}"]
"""
_PROMPT_REPLIES: Final = {
    "Username: ": f"{USER.username}\n",
    "Password: ": f"{USER.password}\n",
    "/ # ": "exit\n",
    r"\[y/N\]": "y\n",
    "verify: [Ww]aiting": CTRL_C,  # the tasks are running; skip the verification delay
    "serving\r": CTRL_C,  # stop following the log
}
_ENTER: Final = """
mount --bind "$READER/lib" /var/lib
mount --bind "$READER/$SWARMPY_HOSTNAME" /var/lib/swarmpy
mount --bind "$READER/hosts" /etc/hosts
exec "$@"
"""


class _Hosts(Namespaces):
    def address(self, number: int) -> str:
        return f"10.0.0.{number}"


class DocsCluster(Cluster):
    """The cluster for documentation tests. Use it with `async with`."""

    def __init__(self) -> None:
        super().__init__(
            network=_Hosts(),
            options=(*STOP_TASKS, "--containerd", ""),
            wrap=("unshare", "--mount", "sh", "-ec", _ENTER, "sh"),
        )
        self.work_dir = self.root / "folder"
        self._environ = {**os.environ, "READER": str(self.root)}
        self._registries = contextlib.ExitStack()

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self._create_files)
        await super().__aenter__()
        try:
            await self._load_images()
        except BaseException:
            await self.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self._registries.close)
        await super().__aexit__(kind, error, trace)

    def new_node(self, *, name: str = "") -> Node:
        node = super().new_node(name=name)
        node.state_dir.mkdir(mode=0o700)
        (node.state_dir / NAME).write_text(_SETTINGS)
        return node

    def shell_on(self, node: Node) -> TerminalSession:
        """Return a terminal session on a machine, in the reader's working directory."""
        path = f"{self.work_dir}/programs:{Path(sys.executable).parent}:{os.environ['PATH']}"
        environ = {"PATH": path, "HOME": str(self.work_dir), "TERM": "xterm", "LANG": "C.UTF-8", **NO_DOCKER_HUB}
        enter = ("nsenter", f"--target={node.pid('swarmpyd')}", "--mount", "--net")
        return TerminalSession(self.work_dir, environ, enter, _PROMPT_REPLIES)

    async def start_extra_node(self, name: str) -> Node:
        """Start and return another machine that is not in a swarm."""
        node = self.new_node(name=name)
        node.start()
        await node.ready()
        return node

    async def start_registry(self, node: Node) -> None:
        """Serve the pages' images on a machine's loopback address, which its node.toml uses as a mirror."""

        def publish() -> None:
            registry = self._registries.enter_context(DockerRegistry(port=REGISTRY_PORT))
            for name in _IMAGES:
                repository, _, tag = name.partition(":")
                push(registry.url, f"library/{repository}", tag, _image())
            push(registry.url, "shop", "1", _image())

        await asyncio.to_thread(open_in, node.location.netns, publish)

    async def clear(self) -> None:
        """Remove everything that a page created on the first machine, except images."""
        client = self.client
        services = [listed.service.id for listed in await client.services.list()]
        for service_id in services:
            await client.services.remove(service_id)
        for container in await client.containers.list(every=True):
            if not container.service_id:
                await client.containers.remove(container.id, force=True, volumes=True)
        await tasks_gone(client, services)

        async def has_unused_volumes() -> bool:  # the node releases a task's volumes after the task is gone
            return not any([(await client.volumes.get(volume.name)).used_by for volume in await client.volumes.list()])

        await until(has_unused_volumes, what="the volumes are released")
        for network in await client.networks.list():
            if network.spec.name not in ("bridge", "host", "none"):
                await client.networks.remove(network.id)
        for network in (await client.local_networks.known()).networks:
            await client.local_networks.remove(network.id)
        for config in await client.configs.list():
            await client.configs.remove(config.id)
        for secret in await client.secrets.list():
            await client.secrets.remove(secret.id)
        for volume in await client.volumes.list():
            await client.volumes.remove(volume.name, force=True)
        for token in await client.tokens.list():
            await client.tokens.revoke(token.id)

    def _create_files(self) -> None:
        for directory in ("lib/swarmpy", "folder/programs"):
            (self.root / directory).mkdir(parents=True)
        (self.root / "hosts").write_text("127.0.0.1 localhost registry.example\n")
        for name, text in _FILES.items():
            (self.work_dir / name).write_text(text)
        for program in (self.work_dir / "programs").iterdir():
            program.chmod(0o755)
        (self.work_dir / "examples").symlink_to(ROOT / "examples")

    async def _load_images(self) -> None:
        """Load the images into the first machine and its registry."""
        archive = self.root / "images.tar"
        await asyncio.to_thread(write_layout_tar, archive, dict.fromkeys(_IMAGES, _image()))
        await self.start_registry(self.manager)
        await load_images(self.manager, archive)


@functools.cache
def _image() -> BuiltImage:
    """Return the image that substitutes for every image in the pages."""
    serve = "mkdir -p /w; echo serving; exec httpd -f -p 80 -h /w"
    jobs = [Entry(name, b"#!/bin/sh\necho done\n", 0o755) for name in _JOBS]
    return busybox_image(cmd=("sh", "-c", serve), files=jobs, StopSignal="SIGKILL")  # skips the stop grace period
