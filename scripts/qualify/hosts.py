"""The trial's hosts, installed from a release archive."""

from __future__ import annotations

import shutil
from pathlib import Path

from scripts.cluster import Node
from scripts.cluster.sandbox import NO_DOCKER_HUB
from scripts.trial.hosts import Hosts
from tests.support.installations import install_release, run_instead
from tests.support.servers import Server
from tests.support.sshd import Laptop


class InstalledHosts(Hosts):
    """Each host has its own counterpart of /opt/swarmpy, and runs both its node and its commands from there.

    Nothing stands in for systemd's restarts, so a swarmpyd that crashes stays down and fails the run.
    """

    def __init__(self, archive: Path, *, mesh: bool) -> None:
        super().__init__(mesh=mesh)
        self.archive = archive
        """The release archive that is installed on a new host."""
        self._servers: list[Server] = []

    def new_node(self, *, name: str = "") -> Node:
        node = super().new_node(name=name)
        if self._top(node).exists():  # an extra host takes the name of one that was destroyed
            shutil.rmtree(self._top(node))
        install_release(self.archive, self._top(node))
        node.wrap += ("env", "--unset=PYTHONPATH", *run_instead(self.programs(node) / "swarmpyd"))
        node.environ["NOTIFY_SOCKET"] = str(self.root / "notify")  # a node upgrades itself only under a service manager
        return node

    def programs(self, node: Node) -> Path:
        return self._top(node) / "current" / "bin"

    def releases(self) -> set[str]:
        """Return the directory names of the hosts' current releases."""
        tops = [server.path("/opt/swarmpy") for server in self._servers] or [self._top(node) for node in self.nodes]
        return {(top / "current").readlink().name for top in tops}

    def replace_with_server(self, node: Node, number: int, laptop: Laptop) -> None:
        """Replace a destroyed host with a server that has a new name and address, sshd, and no swarmpy.

        `node` describes that server from then on. Its state directory is the host's empty disk.
        """
        directory = self.root / f"server{number}"
        server = Server(directory, self._namespaces, number, laptop, containers=True, environ=NO_DOCKER_HUB)
        self._servers.append(server)
        server.run(f"ln -s {node.state_dir} /var/lib/swarmpy")
        node.name, node.location, node.daemon = server.name, self._namespaces.locate(number), None
        node.log_path = server.path("/run/swarmpyd.log")

    def stop(self) -> None:
        for server in self._servers:
            server.power_off()
        super().stop()

    def _top(self, node: Node) -> Path:
        return self.root / f"{node.state_dir.name}-opt"
