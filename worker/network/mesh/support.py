"""Checks of whether this node can take part in a mesh. A problem is a message with the cause and the fix."""

from __future__ import annotations

import errno
import os
import socket
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from swarmpy.daemon import wireguard_go
from swarmpy.daemon.programs import which
from swarmpy.errors import precondition
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import OPT_OUT, MeshDriver
from swarmpy.model.validate.mesh import with_initial_mesh_range
from swarmpy.worker.machine import routes
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.network.link.names import is_node_device
from swarmpy.worker.network.link.support import networking_unsupported_reason

TUN_DEVICE: Final = Path("/dev/net/tun")
NO_WG: Final = "the mesh needs the program `wg`: run `apt-get install wireguard-tools`"
NO_DRIVER: Final = "the kernel has no WireGuard module: run `apt-get install wireguard-go`, or use a kernel that has it"


def mesh_excluded_reason(public_addr: str) -> str:
    """Return why swarmpyd, as it was started, rules out a mesh. If this returns "", a new swarm has one by default.

    Args:
        public_addr: swarmpyd's `--data-addr`.
    """
    if networking_unsupported_reason():
        return "the mesh needs root: run swarmpyd as root"
    if ip_address(public_addr).is_loopback:
        return f"the mesh cannot use the loopback address {public_addr}: start swarmpyd with another --addr"
    return ""


def mesh_unsupported_reason(public_addr: str) -> str:
    """Return why this machine cannot take part in any mesh, or "" if it can."""
    if reason := mesh_excluded_reason(public_addr):
        return reason
    if not which("wg", os.environ):
        return NO_WG
    return "" if available_driver() is MeshDriver.KERNEL else userspace_unsupported_reason()


def userspace_unsupported_reason() -> str:
    if not which(wireguard_go.PROGRAM, os.environ):
        return NO_DRIVER
    if not TUN_DEVICE.exists():
        return f"the kernel has no WireGuard module, and wireguard-go needs {TUN_DEVICE}: run `modprobe tun`"
    return ""


def available_driver() -> MeshDriver:
    """Return the driver that a new device would have, without loading the kernel's module."""
    module = Path("/lib/modules", os.uname().release, "kernel/drivers/net/wireguard")
    return MeshDriver.KERNEL if Path("/sys/module/wireguard").exists() or module.exists() else MeshDriver.USERSPACE


def with_checked_mesh(spec: ClusterSpec, node_env: NodeEnvironment) -> ClusterSpec:
    """If a new swarm's spec enables the mesh, check that this node can run it, and fill in a free address range.

    Raises:
        SwarmError: FAILED_PRECONDITION if this node cannot run that mesh.
    """
    if spec.mesh is None:
        return spec
    if problem := mesh_unsupported_reason(node_env.public_addr) or port_problem(spec.mesh.port):
        raise precondition(problem + OPT_OUT)
    return with_initial_mesh_range(spec, (*routes.routed_subnets(is_node_device), node_env.addr, node_env.public_addr))


def port_problem(port: int) -> str:
    """Return why WireGuard could not bind this UDP port on all IPv4 and IPv6 addresses, or "" if it can."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind(("", port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return f"another program uses the mesh's port {port}/udp: stop it (`ss -ulpn sport = {port}` names it)"
            if error.errno != errno.EAFNOSUPPORT:
                return f"cannot bind the mesh's port {port}/udp: {error.strerror}"
    return ""
