"""Clusters whose nodes run from release archives, each installed in a temporary directory.

The archives are tiny. Their Python is a virtual environment of the tests' own, and their `swarmpy` package has only an
`__init__.py`, which sets the version and takes every other module from this source tree.
"""

from __future__ import annotations

import asyncio
import platform
import shutil
import socket
import subprocess
import sys
import sysconfig
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT, Cluster, Network, Node, until
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.provision.archive import Manifest, pack, read_archive
from swarmpy.provision.assembly.contents import UNIT, launchers

IS_DAEMON: Final = '"--addr" in sys.argv and sys.argv[0].endswith("swarmpyd")'
"""A condition for `failing_if` that holds in a node's swarmpyd, but not in its self-test."""
_RESTART_DELAY_S: Final = 0.2


def failing_if(condition: str) -> str:
    """Return code for `make_release` that makes a process fail at its start if a Python expression is true."""
    return f"if {condition}: sys.exit(1)"


def write_launchers(release: Path) -> None:
    """Write the programs and the systemd unit of a release whose `python` directory has the package."""
    (release / "bin").mkdir()
    for name, file in launchers().items():
        (release / name).write_bytes(file.data)
        (release / name).chmod(0o755)
    shutil.copy(ROOT / "swarmpy/provision" / UNIT, release)


def make_release(
    directory: Path, version: str, *, code: str = "", architecture: str = platform.machine(), sources: Path = ROOT
) -> Path:
    """Return an archive of a source tree under another version. Its processes run `code` when they start."""
    directory.mkdir(exist_ok=True)
    release, python = directory / "release", Path(sys.executable).resolve()
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(release / "python")}))
    (packages / "swarmpy").mkdir(parents=True)
    (packages / "swarmpy/__init__.py").write_text(
        f"import os, sys\n__version__ = {version!r}\n__path__ = [{str(sources / 'swarmpy')!r}]\n{code}\n"
    )
    (packages / "dependencies.pth").write_text(f"{sysconfig.get_path('purelib')}\n{sysconfig.get_path('platlib')}\n")
    (release / "python/pyvenv.cfg").write_text(f"home = {python.parent}\n")
    (release / "python/bin").mkdir()
    (release / "python/bin/python3").write_text(f'#!/bin/bash\nexec -a "$0" {python} "$@"\n')
    (release / "python/bin/python3").chmod(0o755)
    write_launchers(release)
    return pack(release, Manifest(version, architecture, "2.17"), directory)


def release_name(archive: Path) -> str:
    return read_archive(archive).directory_name


def install_release(archive: Path, top: Path) -> None:
    """Unpack an archive as the current release in a counterpart of /opt/swarmpy."""
    name = release_name(archive)
    (release := top / "releases" / name).mkdir(parents=True)
    subprocess.run(["tar", "-xzf", archive, "-C", release, "--strip-components=1"], check=True)
    (top / "current").symlink_to(f"releases/{name}")


def run_instead(program: Path) -> tuple[str, ...]:
    """Return a `wrap` for a node that replaces `python -m swarmpy.daemon` with a program."""
    return ("sh", "-c", 'shift 3; exec "$0" "$@"', str(program))


class InstalledCluster(Cluster):
    """A cluster with a stand-in for systemd, which restarts a swarmpyd that fails, unless its node is in `stopped`."""

    def __init__(self, spec: ClusterSpec | None, network: Network | None = None, root: Path | None = None) -> None:
        super().__init__(spec=spec, network=network, root=root)
        self.stopped: set[Node] = set()
        self._notify_socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notify_socket.bind(str(self.root / "notify"))
        self._notify_socket.setblocking(False)
        self.notifications: list[bytes] = []

    def top(self, node: Node) -> Path:
        """Return the node's counterpart of /opt/swarmpy."""
        return self.root / f"{node.name}-opt"

    def install(self, node: Node, archive: Path) -> None:
        """Install an archive for a node, which runs it from its next start."""
        install_release(archive, self.top(node))
        self.use_program(node, self.top(node) / "current/bin/swarmpyd")

    def use_program(self, node: Node, program: Path) -> None:
        node.wrap = run_instead(program)
        node.environ["NOTIFY_SOCKET"] = str(self.root / "notify")

    def current(self, node: Node) -> str:
        return (self.top(node) / "current").resolve().name

    def releases(self, node: Node) -> set[str]:
        return {path.name for path in (self.top(node) / "releases").iterdir()}

    async def kill_leader(self) -> None:
        """Kill the leader's manager process, which its swarmpyd then restarts."""

        async def attempt() -> int:
            leader = await self.leader()
            try:
                return await asyncio.to_thread(leader.kill, "manager")
            except (RuntimeError, ProcessLookupError):  # the upgrade has just stopped it
                return 0

        await until(attempt, what="the leader is killed")

    async def supervise(self) -> None:
        with self._notify_socket:
            while True:
                await asyncio.sleep(_RESTART_DELAY_S)
                for node in self.nodes:
                    if node not in self.stopped and node.daemon is not None and node.daemon.poll():
                        node.start()
                try:
                    while True:
                        self.notifications.append(self._notify_socket.recv(4096))
                except BlockingIOError:
                    continue


@asynccontextmanager
async def installed_cluster(
    *installed: Path | None,
    managers: int = 1,
    spec: ClusterSpec | None = None,
    sources: Path = ROOT,
    network: Network | None = None,
) -> AsyncIterator[InstalledCluster]:
    """Run a node for each archive. For None, the node runs `sources` as if they had been installed with pip."""
    cluster = InstalledCluster(spec, network)
    supervising = asyncio.create_task(cluster.supervise())
    try:
        for archive in installed:
            node = cluster.new_node()
            if archive is None:
                node.sources = sources
            else:
                cluster.install(node, archive)
            node.start()
        await cluster.form(managers)
        yield cluster
    finally:
        supervising.cancel()
        await asyncio.gather(supervising, return_exceptions=True)
        await cluster.close()
        await asyncio.to_thread(cluster.discard)
