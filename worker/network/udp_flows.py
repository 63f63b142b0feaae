"""Migration of UDP clients of published ports, which conntrack would pin to a backend for as long as they send.

Clients are moved off a task that is being drained, and off the userspace load balancer once DNAT takes over the port.
Their conntrack entries are deleted, so their next datagram starts a new flow. Responses to earlier requests are still
delivered (see `nft.late_responses`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from ipaddress import IPv4Address
from typing import Final

from swarmpy.daemon.node_address import is_local_address
from swarmpy.worker.machine.netfilter.matches import endpoint
from swarmpy.worker.network.nft.conntrack import Conntrack, UdpConntrackEntry
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS
from swarmpy.worker.network.nft.ingress import DnatTarget, IngressNftTable, IngressPort
from swarmpy.worker.network.nft.late_responses import GRACE_PERIOD_S
from swarmpy.worker.network.port_publisher import DnatRoute
from swarmpy.worker.network.task_liveness import PortAddress

QUICK_RESPONSE_WAIT_S: Final = 0.1
"""How long to wait for a draining task's last UDP responses if each of its flows has already had a response.

Otherwise the wait is `GRACE_PERIOD_S`.
"""
_ADDRESS: Final = slice(4)


class UdpFlowMigrator:
    """Moves the UDP clients of published ports to other backends, by deleting their conntrack entries."""

    def __init__(self, table: IngressNftTable, conntrack: Conntrack, clock_s: Callable[[], float]) -> None:
        """Create the migrator.

        Args:
            clock_s: returns monotonic seconds.
        """
        self._table = table
        self._conntrack = conntrack
        self._clock_s = clock_s
        self._until_s: dict[DnatRoute, float] = {}

    def migrate_from_tasks(
        self, routes: Iterable[DnatRoute], target: Callable[[PortAddress], DnatTarget]
    ) -> frozenset[DnatRoute]:
        """Move clients off these removed routes, and return the routes on which responses may still arrive.

        Call this repeatedly until it returns no routes.

        Args:
            target: returns the DNAT target for a backend.

        Raises:
            SwarmError: the kernel rejects a request.
        """
        route_set, now_s = frozenset(routes), self._clock_s()
        self._until_s = {
            route: until_s for route, until_s in self._until_s.items() if route in route_set and until_s > now_s
        }
        for route in route_set - self._until_s.keys():
            there = target(route.target)
            flows = [
                flow for flow in self._conntrack.udp_flows(there.port, there.address) if _is_sent_to(flow, route.entry)
            ]
            if flows:
                self._table.expect_responses(flows)
                self._conntrack.delete_all(flow.identity for flow in flows)
                is_quick = all(flow.was_answered for flow in flows)
                self._until_s[route] = now_s + (QUICK_RESPONSE_WAIT_S if is_quick else GRACE_PERIOD_S)
        return frozenset(self._until_s)

    def migrate_from_balancer(self, entries: Collection[IngressPort]) -> None:
        """Move clients from the userspace load balancer to the DNAT rules just added for these ports.

        Raises:
            SwarmError: the kernel rejects a request.
        """
        for entry in entries:
            port_address = PortAddress(str(entry.address), entry.port)
            address = None if entry.address == ANY_ADDRESS else entry.address
            flows = [
                flow
                for flow in self._conntrack.udp_flows(entry.port, address)
                if flow.task == flow.asked and _is_sent_to(flow, port_address)
            ]
            # Keep only local destinations. The rest are local programs talking to this port on other machines.
            here = {raw for raw in {flow.asked[_ADDRESS] for flow in flows} if is_local_address(str(IPv4Address(raw)))}
            self._conntrack.delete_all(flow.identity for flow in flows if flow.asked[_ADDRESS] in here)


def _is_sent_to(flow: UdpConntrackEntry, port: PortAddress) -> bool:
    """Return whether a flow was sent to `port`, whose address may be the wildcard."""
    address = IPv4Address(port.address)
    there = endpoint(address, port.port)
    return flow.asked == there if address != ANY_ADDRESS else flow.asked[4:] == there[4:]
