"""In-kernel load balancing of published ports: the nftables side, which runs on the network thread."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address
from typing import Final, NamedTuple

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import Transport
from swarmpy.util.addresses import TASK_PORTS
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.ufw import Ufw, UfwRule
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.nft import host_rules, ufw_ports
from swarmpy.worker.network.nft.conntrack import Conntrack
from swarmpy.worker.network.nft.firewalls import FirewallConflicts, detect_conflicts, has_ufw
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS
from swarmpy.worker.network.nft.host_table import HostNftTable
from swarmpy.worker.network.nft.ingress import DnatTarget, IngressNftTable, IngressPort
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from swarmpy.worker.network.port_publisher import DnatRoute
from swarmpy.worker.network.task_liveness import PortAddress
from swarmpy.worker.network.udp_flows import UdpFlowMigrator
from swarmpy.worker.network.view import TaskAddress

TRANSPORTS: Final[Mapping[Transport, host_rules.Transport]] = {Transport.TCP: "tcp", Transport.UDP: "udp"}
_LARGE_DATAGRAMS: Final = "the kernel would drop UDP datagrams that exceed the mesh's MTU and must not be fragmented"
_log = structlog.get_logger()


class _HostFirewall(NamedTuple):
    """The reasons why the host's firewall rules out DNAT for UDP and for TCP ports.

    If `ufw_rules` is set, `tcp` leaves out the conflicts with ufw.
    """

    udp: FirewallConflicts = FirewallConflicts()
    tcp: FirewallConflicts = FirewallConflicts()
    ufw_rules: tuple[UfwRule, ...] | None = None


class PublishedPortDnatRules:
    """Manages the DNAT rules for the published ports that the kernel load-balances on this node."""

    def __init__(
        self,
        sock: Netfilter,
        config: NodeNetworkConfig,
        host: HostNftTable,
        conntrack: Conntrack,
        legacy: LegacyIptables,
        clock_s: Callable[[], float],
    ) -> None:
        """Create the manager.

        Args:
            host: the table that forwards host ports to this node's containers.
            legacy: the host's iptables-legacy tables.
            clock_s: returns monotonic seconds.
        """
        self.respects_firewalls = False
        """Whether to leave a port to the userspace load balancer if DNAT would bypass the host's firewall."""
        self.is_on_mesh = False
        """Whether other nodes are reached through the mesh, whose MTU is smaller than that of clients' links."""
        self._legacy = legacy
        self._sock = sock
        self._config = config
        self._host = host
        self._conntrack = conntrack
        self._table = IngressNftTable(sock, config.key, config.data_address, host.admission)
        self._requested: Mapping[PortAddress, tuple[PortAddress, ...]] = {}
        self._firewall = _HostFirewall()
        self._logged_conflict = ""
        self._unanswered: frozenset[bytes] = frozenset()
        self._udp_flows = UdpFlowMigrator(self._table, conntrack, clock_s)

    def set_ports(self, ports: Mapping[PortAddress, tuple[PortAddress, ...]]) -> None:
        """Set all published ports and their backends. The userspace load balancer serves ports that cannot use DNAT.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._requested = ports
        self._firewall = self._inspect_firewall() if ports else _HostFirewall()
        wanted: dict[IngressPort, tuple[DnatTarget, ...]] = {}
        first_conflict = ""
        for (address, port, transport), backends in ports.items():
            targets = tuple(map(self._target, backends))
            has_remote = any(target.remote for target in targets)
            conflicts = self._firewall.tcp if transport is Transport.TCP else self._firewall.udp
            conflict = conflicts.elsewhere if has_remote else conflicts.everywhere
            entry = IngressPort(IPv4Address(address), port, TRANSPORTS[transport])
            if not conflict and transport is Transport.TCP and (rules := self._firewall.ufw_rules) is not None:
                entry = replace(entry, excluded=ufw_ports.excluded_sources(rules, address, port))
                if entry.excluded == (ufw_ports.EVERYONE,):
                    conflict = f"ufw has no plain `allow` rule for {port}/tcp"
                elif not all(map(_passes_ufw, backends, targets)):
                    conflict = f"ufw would drop connections to the host ports of the tasks behind {port}/tcp"
            if has_remote and transport is Transport.UDP and self.is_on_mesh and self.respects_firewalls:
                conflict = conflict or _LARGE_DATAGRAMS
            first_conflict = first_conflict or conflict
            if not conflict:
                wanted[entry] = targets
        if first_conflict and first_conflict != self._logged_conflict:
            log_method = _log.info if self.respects_firewalls else _log.warning
            log_method("ports_fall_back_to_load_balancer", why=first_conflict)
        self._logged_conflict = first_conflict
        new = {entry for entry in wanted.keys() - self._table.ports.keys() if entry.transport == "udp"}
        self._table.sync(wanted)
        self._udp_flows.migrate_from_balancer(new)

    def repair(self) -> None:
        """Restore the table if it was flushed, and re-evaluate the ports if the host's firewall changed.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._table.ensure()
        if self._requested and self._inspect_firewall() != self._firewall:
            self.set_ports(self._requested)

    def _inspect_firewall(self) -> _HostFirewall:
        """Read the host's firewall, and restore the accept rules that DNAT needs in ufw's chains."""
        detect = partial(detect_conflicts, self._sock, legacy=self._legacy.are_used(), careful=self.respects_firewalls)
        conflicts = detect()
        if self.respects_firewalls and has_ufw(self._sock):
            try:
                if not (ufw := Ufw()).has_custom_input_rules():
                    ufw_ports.accept_translated(self._sock, self._config.key)
                    return _HostFirewall(conflicts, detect(ignores_ufw=True), tuple(ufw.rules(ipv4_only=True)))
            except SwarmError as error:
                conflicts = FirewallConflicts(error.message, error.message)
        return _HostFirewall(conflicts, conflicts)

    def routes_in_use(self, routes: Iterable[DnatRoute]) -> frozenset[DnatRoute]:
        """Return the routes in `routes` that still have connections. Poll this until none are left.

        A TCP connection whose SYN is still unanswered at the second call is deleted from conntrack, so that its
        retransmission goes to another task. UDP flows are deleted at the first call, but outstanding responses are
        still delivered for a moment.

        Raises:
            SwarmError: conntrack cannot be read.
        """
        matching: dict[Transport, list[DnatRoute]] = {transport: [] for transport in Transport}
        for route in routes:
            matching[route.entry.transport].append(route)
        return self._tcp_routes_in_use(matching[Transport.TCP]) | self._udp_flows.migrate_from_tasks(
            matching[Transport.UDP], self._target
        )

    def _tcp_routes_in_use(self, routes: Iterable[DnatRoute]) -> frozenset[DnatRoute]:
        routes_by_key: dict[tuple[IPv4Address, int, IPv4Address, int], list[DnatRoute]] = {}
        for route in routes:
            target = self._target(route.target)
            key = (IPv4Address(route.entry.address), route.entry.port, target.address, target.port)
            routes_by_key.setdefault(key, []).append(route)
        found: set[DnatRoute] = set()
        unanswered: set[bytes] = set()
        for backend in {(backend, port) for _, _, backend, port in routes_by_key}:
            for flow in self._conntrack.flows("tcp", backend):
                addresses = (flow.address, ANY_ADDRESS) if flow.is_open else ()
                matching = [
                    route for address in addresses for route in routes_by_key.get((address, flow.port, *backend), ())
                ]
                if matching and flow.is_unanswered:
                    if flow.identity in self._unanswered:
                        self._conntrack.delete(flow)
                        continue
                    unanswered.add(flow.identity)
                found.update(matching)
        self._unanswered = frozenset(unanswered)
        return frozenset(found)

    def container_addresses(self, host_ports: Iterable[TaskAddress]) -> list[TaskAddress]:
        """Return the addresses to which DNAT forwards instead of those host ports that belong to local containers."""
        targets = ((task, self._target(PortAddress(task.address, task.port))) for task in host_ports if task.port)
        return [
            task._replace(address=str(target.address), port=target.port)
            for task, target in targets
            if str(target.address) != task.address
        ]

    def remove(self) -> None:
        """Delete the table, leaving all ports to the load balancer. Established connections are unaffected."""
        try:
            self._table.remove()
            ufw_ports.remove_accept_rules(self._sock, self._config.key)
        except SwarmError as error:
            _log.error("ingress_table_removal_failed", error=error.message)

    def _target(self, backend: PortAddress) -> DnatTarget:
        """Return the DNAT target for a backend. A container on this node is addressed directly by its own IP."""
        address, key = IPv4Address(backend.address), (TRANSPORTS[backend.transport], backend.port)
        is_own = address == self._config.data_address
        for publication in self._host.publications:
            here = publication.address == address or (is_own and publication.address == ANY_ADDRESS)
            if here and (publication.transport, publication.port) == key:
                return DnatTarget(publication.target, publication.target_port)
        return DnatTarget(address, backend.port, remote=not is_own and not address.is_loopback)


def _passes_ufw(backend: PortAddress, target: DnatTarget) -> bool:
    """Return whether the node's accept rules in ufw's chains let DNAT traffic through to a backend.

    They do if the backend's port is in `TASK_PORTS`, or if the backend is a container on this node.
    """
    return backend.port in TASK_PORTS or str(target.address) != backend.address
