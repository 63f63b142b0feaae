"""Output about the hosts' firewalls: rules for the user to apply, or the status of swarm-managed firewalls."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.networking.mesh import MeshPhase
from swarmpy.model.states import NodeRole
from swarmpy.util.addresses import BOOTSTRAP_OFFSET, CONTROL_PORT, TASK_PORTS, VXLAN_PORT

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.cluster.cluster import ClusterSpec
    from swarmpy.model.cluster.node import Node
    from swarmpy.provision.installer import ExaminedHost, Installer

POLL_INTERVAL_S: Final = 0.25
REPORT_TIMEOUT_S: Final = 300.0
RECHECK_TIMEOUT_S: Final = 15.0
"""How long to wait before believing a node's firewall problem. A fixed problem is reported until the next check."""


def print_rules_for_first(session: Session, spec: ClusterSpec, host: ExaminedHost, control_port: int) -> None:
    """Print the ports that a new swarm needs, and the commands that open them on its host."""
    from swarmpy.provision.firewall import commands, needed_rules

    _print_ports(session, spec)
    rules = needed_rules(spec, control_port=control_port, peers=())
    _print_commands(session, str(host.login), commands(host.facts.firewalls, rules, with_devices=True))


async def print_rules_for_added(
    session: Session, client: Client, installer: Installer, added: Sequence[ExaminedHost], role: NodeRole
) -> None:
    """Print the ports that the swarm needs, and the firewall commands that open them for the hosts in `added`."""
    from swarmpy.model.cluster.firewall import peer_rules
    from swarmpy.provision.firewall import commands, needed_rules

    cluster = (await client.cluster.get()).cluster
    spec, is_converting = cluster.spec, cluster.mesh_status.phase is not MeshPhase.ACTIVE
    _print_ports(session, spec, is_converting=is_converting)
    new: set[str] = set()
    peers: set[str] = set()
    if spec.mesh is None or is_converting:
        new = {host.address for host in added}
        peers = new | {_address_outside_mesh(node) for node in await client.nodes.list()}
    for host in added:
        control_port = CONTROL_PORT if role is NodeRole.MANAGER else 0
        rules = needed_rules(spec, control_port=control_port, peers=sorted(peers - {host.address, ""}))
        _print_commands(session, str(host.login), commands(host.facts.firewalls, rules, with_devices=True))
    manager = client.remote.manager_host if client.remote else None
    if new and manager and all(host.login != manager for host in added):
        try:
            firewalls = await installer.find_firewalls(manager)
        except SwarmError as error:
            session.warn(f"Warning: the firewall of {manager} was not examined: {error.message}")
            return
        rules = [rule for address in sorted(new) for rule in peer_rules(address, spec.data_path_port)]
        _print_commands(session, f"{manager} and each earlier node", commands(firewalls, rules))


def _address_outside_mesh(node: Node) -> str:
    return node.mesh.former_address if node.mesh and node.is_on_mesh else node.data_addr


def _print_ports(session: Session, spec: ClusterSpec, *, is_converting: bool = False) -> None:
    """Print the ports that a firewall must allow.

    While the swarm is being converted to a WireGuard mesh, it needs the ports both with and without the mesh.
    """
    rules = {f"{CONTROL_PORT}-{CONTROL_PORT + BOOTSTRAP_OFFSET}/tcp": "from all nodes to the managers"}
    if spec.mesh is not None:
        rules[f"{spec.mesh.port}/udp"] = "between all nodes; one node of each pair may be behind NAT"
    if spec.mesh is None or is_converting:
        vxlan_port = spec.data_path_port or VXLAN_PORT
        peers = "between all nodes" if spec.mesh is None else "between all nodes, until they are on the mesh"
        rules[f"{vxlan_port}-{vxlan_port + 1}/udp, ESP"] = peers
        rules[f"{TASK_PORTS[0]}-{TASK_PORTS[-1]}/tcp and udp"] = peers
    rules[f"{spec.edge.http_port}/tcp, {spec.edge.https_port}/tcp"] = (
        "from clients, along with the ports that you publish"
    )
    if ports_for_balancers := ", ".join(f"{port}/tcp" for port in spec.edge.proxy_protocol.ports):
        rules[ports_for_balancers] = f"from {', '.join(spec.edge.proxy_protocol.sources)}"
    if spec.firewall:
        session.echo("If your provider has a firewall too, it must allow:")
    else:
        session.echo("No firewall was changed. If there is one, it must allow:")
    for ports, peers in rules.items():
        session.echo(f"  {ports:<26}{peers}")


def _print_commands(session: Session, where: str, lines: Sequence[str]) -> None:
    if lines:
        session.echo(f"To allow that in the firewall of {where}, run as root there:")
        for line in lines:
            session.echo(f"  {line}")


async def confirm_firewalls(session: Session, client: Client, node_ids: Collection[str] | None = None) -> None:
    """Wait until ufw is active on the given nodes (default: all), and print the other ports that it keeps open.

    Raises:
        SwarmError: FAILED_PRECONDITION with the problem of each node on which ufw is not active.
    """
    from swarmpy.util.clock import SystemClock

    cluster = (await client.cluster.get()).cluster
    if not cluster.spec.firewall:
        raise precondition("the swarm does not manage its firewalls: run `swarmpy swarm update --firewall`")
    clock = session.clock or SystemClock()
    started_s = clock.monotonic()
    while True:
        nodes = [node for node in await client.nodes.list() if node_ids is None or node.id in node_ids]
        failing = [node for node in nodes if _problem(node)]
        timeout_s = REPORT_TIMEOUT_S if any(map(_is_unreported, failing)) else RECHECK_TIMEOUT_S
        if not failing or clock.monotonic() - started_s > timeout_s:
            break
        await clock.sleep(POLL_INTERVAL_S)
    for node in sorted(nodes, key=lambda node: node.name):
        if node not in failing and (report := node.description.firewall) is not None:
            kept = f" It also keeps open: {', '.join(report.kept_open)}." if report.kept_open else ""
            session.echo(f"{node.name}: ufw is active, and allows the swarm's ports.{kept}")
    if failing:
        heading = (
            "the firewall is not in force on these nodes; fix each problem, and the node enables its firewall "
            "automatically:"
        )
        raise precondition("\n  ".join((heading, *(f"{node.name}: {_problem(node)}" for node in failing))))
    _print_ports(session, cluster.spec, is_converting=cluster.mesh_status.phase is not MeshPhase.ACTIVE)


def _is_unreported(node: Node) -> bool:
    is_expected = not node.is_down or not node.boot_id  # a new node is down until it has connected
    return is_expected and node.description.firewall is None and not node.description.ufw_problem


def _problem(node: Node) -> str:
    if _is_unreported(node):
        return "it has not reported on its ufw: see `journalctl -u swarmpyd` there"
    return "it is down: start it" if node.is_down else node.description.ufw_problem
