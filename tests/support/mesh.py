"""Inspection of real nodes' mesh devices."""

from __future__ import annotations

import socket
import subprocess

from scripts.cluster import Node
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link import names
from swarmpy.worker.runtime import node_key

_CLOSED_PORT = 9


def device_name(node: Node) -> str:
    return names.mesh(node_key(node.state_dir))


def run_on_host(node: Node, *command: str) -> str:
    """Run a command in the node's network namespace, and return its output."""
    return subprocess.run([*node.location.nsenter, *command], capture_output=True, text=True, check=True).stdout


def wg_show(node: Node, what: str) -> str:
    return run_on_host(node, "wg", "show", device_name(node), what).strip()


def reaches(node: Node, address: str, timeout_s: float = 0.2) -> bool:
    """Return whether the kernel at `address` responds to a connection from the node's host."""
    with open_in(node.location.netns, socket.socket) as sock:
        sock.settimeout(timeout_s)
        try:
            sock.connect((address, _CLOSED_PORT))
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    return True
