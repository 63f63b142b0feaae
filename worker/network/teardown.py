"""Teardown of a node's networking when the node stops along with its tasks. Runs after the worker has exited."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from swarmpy.daemon.publish_drivers import FORWARDED_PORTS_FILE
from swarmpy.daemon.wireguard_go import MESH_DIRECTORY
from swarmpy.errors import SwarmError
from swarmpy.worker.dataplane.port_access import GUARDED_PORTS_FILE
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import INET
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.machine.netfilter.table import delete_table
from swarmpy.worker.network.esp.ipsec_manager import IpsecManager
from swarmpy.worker.network.ipv6_egress import Ipv6Egress
from swarmpy.worker.network.link import names, routing
from swarmpy.worker.network.link.links import NetworkLinkManager
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.link.support import networking_unsupported_reason
from swarmpy.worker.network.mesh.device import MeshDevice
from swarmpy.worker.network.mesh.guards import remove_guards
from swarmpy.worker.network.nft.forwarding import ForwardChainRules
from swarmpy.worker.network.nft.host_table import GUARD_PREFIX, PREFIX
from swarmpy.worker.network.nft.ingress import PREFIX as PORTS_PREFIX
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from swarmpy.worker.network.nft.ufw_ports import remove_accept_rules
from swarmpy.worker.network.peers.traffic import TRAFFIC_PREFIX

_PLACEHOLDER_ADDRESS: Final = IPv4Address("127.0.0.1")


def tear_down_networks(state_dir: Path, key: str) -> list[str]:
    """Remove the node's links, namespaces, nftables tables and rules. Return an error message for each failed step.

    Args:
        key: the node's identifier on this machine, from which the names of these objects derive.
    """
    config = NodeNetworkConfig(state_dir, key, _PLACEHOLDER_ADDRESS)
    if networking_unsupported_reason():
        return []
    steps: list[Callable[[NodeNetworkConfig], None]] = []
    if config.gateway_record.exists():  # otherwise no task was ever attached on this node
        steps += [_remove_links, _remove_rules, _remove_ipsec]
    if (state_dir / "run" / GUARDED_PORTS_FILE).exists():
        steps.append(_remove_port_guard)
    if (state_dir / "run" / MESH_DIRECTORY).exists():
        # Remove the mesh last. Otherwise the remaining DNAT rules could forward mesh traffic unencrypted.
        steps.append(_remove_mesh)
    problems = []
    for step in steps:
        try:
            step(config)
        except SwarmError as error:
            problems.append(error.message)
    if not problems:
        for directory in (config.wiring, config.leases):  # otherwise the next worker would assume that tasks exist
            shutil.rmtree(directory, ignore_errors=True)
        (state_dir / "run" / FORWARDED_PORTS_FILE).unlink(missing_ok=True)
    return problems


def _remove_links(config: NodeNetworkConfig) -> None:
    with NetworkLinkManager(config, clock=time.monotonic) as links:
        links.clear()


def _remove_port_guard(config: NodeNetworkConfig) -> None:
    (config.state_dir / "run" / GUARDED_PORTS_FILE).unlink()
    with NetfilterSocket.open() as sock:
        delete_table(sock, GUARD_PREFIX + config.key, INET)


def _remove_mesh(config: NodeNetworkConfig) -> None:
    """Remove the WireGuard device and the mesh's route and firewall rules. The key and peers stay on disk."""
    MeshDevice(config.state_dir, config.key).remove()
    remove_guards(config.key)
    shutil.rmtree(config.state_dir / "run" / MESH_DIRECTORY, ignore_errors=True)


def _remove_ipsec(config: NodeNetworkConfig) -> None:
    ipsec = IpsecManager(config)
    try:
        ipsec.clear()
    finally:
        ipsec.close()


def _remove_rules(config: NodeNetworkConfig) -> None:
    with NetfilterSocket.open() as sock:
        ours = {f"{PREFIX}{config.key}", f"{PORTS_PREFIX}{config.key}", f"{TRAFFIC_PREFIX}{config.key}"}
        if not any(row.name.startswith(PREFIX) for row in dump.tables(sock) if not row.name.endswith(config.key)):
            # No other node on this host needs forwarding. Turn it off before the rules that restrict it are removed.
            routing.restore_forwarding()
        for table in sorted(ours):
            delete_table(sock, table)
        ForwardChainRules(sock, config.key, names.prefix(config.key), legacy=LegacyIptables()).remove()
        remove_accept_rules(sock, config.key)
        Ipv6Egress(sock, config).remove()
