"""The host's side of the tasks' IPv6: its nftables table, forwarding, and the rules in other firewalls.

The host is not changed until a task needs IPv6. The changes then stay until the node is torn down or the host reboots.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import IPV6
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import TableSync, delete_table
from swarmpy.worker.network.link import ipv6, names, routing
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.link.veth import VethPair
from swarmpy.worker.network.nft.forwarding import ForwardChainRules
from swarmpy.worker.network.nft.host_table import PREFIX
from swarmpy.worker.network.nft.ipv6_rules import Ipv6Layout, build_table
from swarmpy.worker.network.nft.legacy_iptables import IPV6_IN_USE, IPV6_PROGRAMS, LegacyIptables
from swarmpy.worker.network.snapshot import PrivatePort

if TYPE_CHECKING:  # not imported at run time, since tearing down a node's network needs no task model
    from swarmpy.worker.network.wiring import TaskNetworkConfig

_log = structlog.get_logger()


def prepare_ip6tables(sock: Netfilter, key: str) -> None:
    """Add accept rules for the tasks' traffic to ip6tables, if this node has used IPv6.

    The rules are then already in place when a firewall sets the chain's policy to drop.
    """
    if dump.table(sock, PREFIX + key, IPV6) is not None:
        rules = _firewall_rules(sock, key)
        rules.create_chain()
        rules.ensure()


def _firewall_rules(sock: Netfilter, key: str) -> ForwardChainRules:
    legacy = LegacyIptables(IPV6_PROGRAMS, IPV6_IN_USE)
    return ForwardChainRules(sock, key, names.prefix(key), legacy=legacy, family=IPV6)


class Ipv6Egress:
    """Gives a node's tasks outbound IPv6. If the setup fails for a task, the task still runs, with only IPv4.

    Args:
        sock: a netfilter socket in the host's network namespace.
        tunnel_ports: the UDP ports on which nodes receive VXLAN traffic.

    Attributes:
        problems: messages that explain why tasks could not use IPv6 at the last `sync`.
    """

    def __init__(self, sock: Netfilter, config: NodeNetworkConfig, tunnel_ports: tuple[int, ...] = ()) -> None:
        self._sock, self._config, self._tunnel_ports = sock, config, tunnel_ports
        self._table, self._prefix = PREFIX + config.key, names.prefix(config.key)
        self._firewalls = _firewall_rules(sock, config.key)
        self._ports: Collection[PrivatePort] = ()
        self._kernel = TableSync()
        self._is_needed = dump.table(sock, self._table, IPV6) is not None or ipv6.is_forwarding_for_tasks()
        self._is_ready = False
        self.problems: tuple[str, ...] = ()

    def reattach(self, wirings: Collection[TaskNetworkConfig]) -> None:
        """Make `sync` set up IPv6 if a previous worker's tasks use it, even if the table has been flushed."""
        self._is_needed |= any(wiring.has_ipv6 for wiring in wirings) and ipv6.is_available()

    def update_task(self, wiring: TaskNetworkConfig, veth: VethPair) -> None:
        """Turn IPv6 on or off on a task's egress link."""
        outer = names.host_end(self._config.key, wiring.task_id)
        if wiring.has_ipv6 and not self._is_ready and ipv6.is_available():
            self._is_needed = True
            self.sync()
        if wiring.has_ipv6 and self._is_ready:
            try:
                ipv6.connect(veth, outer, ipv6.task_address(veth.address.ip, is_preferred=wiring.node_lacks_ipv4))
            except SwarmError as error:
                _log.warning("task_ipv6_unavailable", task=wiring.task_id, error=error.message)
            else:
                return
        ipv6.disconnect(veth, outer)

    def set_task_ports(self, ports: Collection[PrivatePort]) -> None:
        """Set the cluster's ports that are only for load balancers, which this node's tasks must not reach.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        is_changed, self._ports = ports != self._ports, ports
        if is_changed and self._is_ready:
            self._ensure_table()

    def sync(self) -> None:
        """Set up or repair IPv6 forwarding on the host, if a task has needed IPv6.

        The nftables table is created before forwarding is turned on, since the table limits what is forwarded.
        """
        if not self._is_needed:
            return
        try:
            self._ensure_table(verify=True)
            ipv6.enable_forwarding()
            self._is_ready = True
            self.problems = self._firewalls.ensure()
        except SwarmError as error:
            self.problems = (f"tasks cannot use IPv6: {error.message}",)

    def remove(self) -> None:
        """Remove the table and the rules, and turn forwarding off unless another node on this machine needs it."""
        if not self._is_needed:
            return
        tables = {row.name for row in dump.tables(self._sock, IPV6) if row.name.startswith(PREFIX)}
        if tables <= {self._table}:
            ipv6.restore_forwarding()
        delete_table(self._sock, self._table, IPV6)
        self._firewalls.remove()

    def _ensure_table(self, *, verify: bool = False) -> None:
        """Create, repair or update the IPv6 nftables table."""
        lookalikes = routing.lookalikes(self._config.key)
        layout = Ipv6Layout(self._prefix, self._tunnel_ports, ipv6.is_router(), ipv6.routing_interfaces(), lookalikes)
        table = build_table(self._table, layout, self._ports, str(self._config.data_address))
        self._kernel.sync(self._sock, table, verify=verify)
