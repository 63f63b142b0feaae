"""The default host addresses for published ports."""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path
from typing import Final

from swarmpy.daemon.node_file import read_node_file
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS

EVERY_IPV6_ADDRESS: Final = "::"


def default_publish_addresses(state_dir: Path, data_addr: str) -> tuple[str, ...]:
    """Return the addresses to publish ports on: the `publish-addresses` setting, or else all addresses.

    A node on a loopback address defaults to its data address, because other nodes may share the machine.

    Raises:
        SwarmError: `node.toml` is unreadable or invalid.
    """
    if named := read_node_file(state_dir).publish_addresses:
        return named
    return (data_addr,) if ip_address(data_addr).is_loopback else (WILDCARD_ADDRESS, EVERY_IPV6_ADDRESS)
