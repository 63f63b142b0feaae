"""The mesh's guards: a route and an nftables table that keep its traffic from leaving unencrypted on other links.

The functions block, and act on the calling thread's network namespace.

There are two guards, as each can fail alone. An `unreachable` route takes over while the device is gone, and survives
`nft flush ruleset`. The nftables table (`guard_rules`) also holds against routing policies and more specific routes.
The functions are idempotent.
"""

from __future__ import annotations

from ipaddress import IPv4Network

from swarmpy.worker.machine.netfilter.sock import Netfilter, NetfilterSocket
from swarmpy.worker.machine.netfilter.table import TableSync, delete_table
from swarmpy.worker.machine.routes import MESH_GUARD_METRIC
from swarmpy.worker.network.link import messages, names
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.mesh import guard_rules
from swarmpy.worker.network.mesh.guard_ports import GuardedPorts
from swarmpy.worker.network.mesh.layout import MeshLayout
from swarmpy.worker.network.nft.conntrack import Conntrack
from swarmpy.worker.network.nft.forwarding import ForwardChainRules
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from swarmpy.worker.network.nft.openings import MESH_INPUT


def install_guards(table: TableSync, key: str, layout: MeshLayout, ports: GuardedPorts) -> tuple[str, ...]:
    """Install or repair the route, the table and the accept rules in other firewalls.

    Args:
        key: the node's key.
        ports: the ports for the table's sets.

    Returns:
        Messages about firewalls that still drop what arrives through the mesh.

    Raises:
        SwarmError: the kernel rejects a change.
    """
    _set_route(layout.subnet)
    with NetfilterSocket.open() as sock:
        table.sync(sock, guard_rules.build_table(key, layout, ports), verify=True)
        return _accept_rules(sock, key).ensure()


def set_guarded_ports(table: TableSync, key: str, layout: MeshLayout, ports: GuardedPorts) -> None:
    """Update only the mesh's nftables table and its port sets, which is cheaper than `install_guards`.

    Raises:
        SwarmError: the kernel rejects the change.
    """
    with NetfilterSocket.open() as sock:
        table.sync(sock, guard_rules.build_table(key, layout, ports))


def remove_guards(key: str) -> None:
    """Remove the mesh's `unreachable` route and firewall rules, and the conntrack entries for mesh addresses.

    Raises:
        SwarmError: the kernel rejects a change.
    """
    with NetfilterSocket.open() as sock, RtnetlinkSocket() as rtnl:
        # Delete the flows that are DNATed to a mesh address. They would otherwise take the default route in plaintext.
        subnets = _guarded_subnets(rtnl)
        for transport in ("tcp", "udp"):
            Conntrack(sock).delete_flows(transport, lambda flow: any(flow.backend in subnet for subnet in subnets))
        _accept_rules(sock, key).remove()
        delete_table(sock, guard_rules.table_name(key))
    _set_route(None)


def _accept_rules(sock: Netfilter, key: str) -> ForwardChainRules:
    return ForwardChainRules(sock, key, names.mesh(key), legacy=LegacyIptables(), opening=MESH_INPUT)


def _set_route(subnet: IPv4Network | None) -> None:
    """Add the mesh's `unreachable` route for `subnet`, if it is given, and delete those for any other subnet."""
    with RtnetlinkSocket() as rtnl:
        existing = _guarded_subnets(rtnl)
        if subnet is not None and subnet not in existing:
            rtnl.run(messages.unreachable_route(subnet, MESH_GUARD_METRIC))
        rtnl.run(*(messages.unreachable_route(old, MESH_GUARD_METRIC, delete=True) for old in existing - {subnet}))


def _guarded_subnets(rtnl: RtnetlinkSocket) -> set[IPv4Network]:
    routes = map(messages.read_route, rtnl.dump(messages.dump(messages.GET_ROUTE)))
    return {route.destination for route in routes if route is not None and route.metric == MESH_GUARD_METRIC}
