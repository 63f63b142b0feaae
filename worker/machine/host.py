"""The worker's host environment: state directory, addresses, hostname and boot ID."""

from __future__ import annotations

import os
import socket
from dataclasses import dataclass
from pathlib import Path

from swarmpy.daemon.node_file import read_node_file
from swarmpy.linux import proc
from swarmpy.model import features
from swarmpy.util.addresses import METRICS_PORT_WORKER, Address, metrics_host

HOSTNAME_VARIABLE = "SWARMPY_HOSTNAME"


@dataclass(frozen=True)
class NodeEnvironment:
    """This node's paths and addresses.

    `addr` is the node's own address, and its tasks and ports are reached at `data_addr`. In a cluster with a WireGuard
    mesh, `data_addr` is the node's mesh address, and `underlay_addr` is its data address outside the mesh.

    `hostname` is the node's name when this process started. `follows_hostname` means that this name changes with the
    machine's hostname.
    """

    state_dir: Path
    addr: str
    data_addr: str
    hostname: str
    boot_id: str
    feature_level: int = features.LEVEL
    underlay_addr: str = ""
    configured_metrics_host: str = ""
    follows_hostname: bool = False

    @property
    def is_on_mesh(self) -> bool:
        return bool(self.underlay_addr)

    @property
    def public_addr(self) -> str:
        """swarmpyd's `--data-addr`, at which clients outside the swarm reach this node."""
        return self.underlay_addr or self.data_addr

    @property
    def metrics_address(self) -> Address:
        return Address(self.configured_metrics_host or metrics_host(self.addr), METRICS_PORT_WORKER)

    @property
    def node_socket(self) -> Path:
        return self.state_dir / "run" / "node.sock"

    @property
    def control_socket(self) -> Path:
        return self.state_dir / "run" / "control.sock"


def detect_node_environment(state_dir: Path, addr: str, data_addr: str, mesh_addr: str = "") -> NodeEnvironment:
    """Return this process's host environment. `SWARMPY_HOSTNAME` overrides the hostname on a shared machine."""
    given = os.environ.get(HOSTNAME_VARIABLE)
    hostname, follows = given or socket.gethostname(), not given
    level, underlay_addr = features.read_feature_level(os.environ), data_addr if mesh_addr else ""
    metrics = read_node_file(state_dir).metrics_address
    return NodeEnvironment(
        state_dir, addr, mesh_addr or data_addr, hostname, proc.boot_id(), level, underlay_addr, metrics, follows
    )
