"""A node's network identity, and the paths of its network state files."""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError, invalid
from swarmpy.util.addresses import ENCRYPTED_PORT_OFFSET, VXLAN_PORT
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.network.link import names

_log = structlog.get_logger()
_TASK_ID: Final = re.compile(r"[\w-][\w.-]*", re.ASCII)
ENCRYPTED_PORT: Final = VXLAN_PORT + ENCRYPTED_PORT_OFFSET
_VXLAN_PORT_FILE: Final = Path("network", "data-path-port")


def load_vxlan_port(state_dir: Path) -> int:
    """Return the saved VXLAN port of the node's cluster, or the default if none is saved."""
    try:
        return int((state_dir / _VXLAN_PORT_FILE).read_text())
    except (FileNotFoundError, ValueError):
        return VXLAN_PORT


def save_vxlan_port(state_dir: Path, port: int) -> None:
    """Save the cluster's VXLAN port, which a restarted worker needs before it reconnects. Never raises."""
    try:
        make_directory((state_dir / _VXLAN_PORT_FILE).parent)
        write_atomic(state_dir / _VXLAN_PORT_FILE, str(port).encode())
    except SwarmError as error:  # a full disk; the cluster resends the port after a restart
        _log.warning("vxlan_port_save_failed", error=error.message)


@dataclass(frozen=True, slots=True)
class MeshUnderlay:
    """The WireGuard mesh over which tasks' packets travel: its address range, this node's address, and its MTU."""

    subnet: IPv4Network
    address: IPv4Address
    mtu: int


@dataclass(frozen=True, slots=True)
class NodeNetworkConfig:
    """The network identity of a node, which also distinguishes it from other nodes on the same machine.

    Args:
        key: 12 hexadecimal digits derived from the state directory.
        data_address: the address to which other nodes send VXLAN packets.
        vxlan_port: the cluster-wide UDP port of unencrypted networks.
        underlay_address: the node's own IPv4 address, if `data_address` is its mesh address.
    """

    state_dir: Path
    key: str
    data_address: IPv4Address
    vxlan_port: int = VXLAN_PORT
    underlay_address: IPv4Address | None = None

    @property
    def public_address(self) -> IPv4Address:
        """The address at which other machines on the node's networks reach it."""
        return self.underlay_address or self.data_address

    def tunnel_port(self, *, encrypted: bool) -> int:
        """Return the VXLAN UDP port for encrypted or unencrypted networks."""
        return self.vxlan_port + (ENCRYPTED_PORT_OFFSET if encrypted else 0)

    @property
    def netns_directory(self) -> Path:
        return self.state_dir / "run" / "netns"

    @property
    def fabric(self) -> Path:
        return self.netns_directory / names.FABRIC

    @property
    def wiring(self) -> Path:
        """The directory of the tasks' `TaskNetworkConfig` records.

        It does not exist until the node has links or tables.
        """
        return self.state_dir / "run" / "wiring"

    @property
    def gateway_record(self) -> Path:
        return self.state_dir / "network" / "gateway.json"

    @property
    def encrypted(self) -> Path:
        """The file that records the address used for IPsec, while the node has encrypted networks."""
        return self.state_dir / "run" / "encrypted"

    @property
    def leases(self) -> Path:
        return self.state_dir / "run" / "addresses"

    def namespace(self, task_id: str) -> Path:
        """Return the path at which a task's network namespace is pinned.

        Raises:
            SwarmError: INVALID_ARGUMENT if the ID is not a valid file name or is reserved for the fabric.
        """
        if not _TASK_ID.fullmatch(task_id) or task_id == names.FABRIC:
            raise invalid(f"{task_id!r} is not a valid task ID")
        return self.netns_directory / task_id
