"""Migration of UDP clients of published ports, which conntrack would pin to a backend for as long as they send.

Clients are moved off a withdrawn task, and off the userspace load balancer once DNAT takes over the port. Their
conntrack entries are deleted, so their next datagram starts a new flow. Responses to earlier requests are still
delivered (see `nft.late_answers`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from ipaddress import IPv4Address
from typing import Final

from swarmpy.worker.machine import interfaces
from swarmpy.worker.machine.netfilter.phrases import endpoint
from swarmpy.worker.network.nft.conntrack import Conntrack, DatagramFlow
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS
from swarmpy.worker.network.nft.ingress import Entry, IngressTable, Target
from swarmpy.worker.network.nft.late_answers import PATIENCE_S
from swarmpy.worker.network.publishing import DnatRoute
from swarmpy.worker.network.task_liveness import Place

ANSWER_S: Final = 0.1
"""How long to wait for a task's last responses if it has answered all its flows before; otherwise `PATIENCE_S`."""
_ADDRESS: Final = slice(4)


class UdpFlows:
    """Migrates the UDP flows of one node's published ports."""

    def __init__(self, table: IngressTable, conntrack: Conntrack, clock_s: Callable[[], float]) -> None:
        """Create the migrator.

        Args:
            clock_s: returns monotonic seconds.
        """
        self._table = table
        self._conntrack = conntrack
        self._clock_s = clock_s
        self._until_s: dict[DnatRoute, float] = {}

    def from_tasks(self, ways: Iterable[DnatRoute], target: Callable[[Place], Target]) -> frozenset[DnatRoute]:
        """Move clients off these removed routes, and return the routes on which responses may still arrive.

        Poll this until none are left.

        Args:
            target: returns the DNAT target for a backend.

        Raises:
            SwarmError: the kernel rejects a request.
        """
        asked, now_s = frozenset(ways), self._clock_s()
        self._until_s = {way: until_s for way, until_s in self._until_s.items() if way in asked and until_s > now_s}
        for way in asked - self._until_s.keys():
            there = target(way.target)
            flows = [
                flow for flow in self._conntrack.datagrams(there.port, there.address) if _is_asked(flow, way.entry)
            ]
            if flows:
                self._table.expect_answers(flows)
                self._conntrack.forget_all(flow.identity for flow in flows)
                is_quick = all(flow.was_answered for flow in flows)
                self._until_s[way] = now_s + (ANSWER_S if is_quick else PATIENCE_S)
        return frozenset(self._until_s)

    def from_balancer(self, entries: Collection[Entry]) -> None:
        """Move clients from the userspace load balancer to the DNAT rules just added for these ports.

        Raises:
            SwarmError: the kernel rejects a request.
        """
        for entry in entries:
            place = Place(str(entry.address), entry.port)
            address = None if entry.address == ANY_ADDRESS else entry.address
            flows = [
                flow
                for flow in self._conntrack.datagrams(entry.port, address)
                if flow.task == flow.asked and _is_asked(flow, place)
            ]
            # Keep only local destinations. The rest are local programs talking to this port on other machines.
            here = {raw for raw in {flow.asked[_ADDRESS] for flow in flows} if interfaces.has(str(IPv4Address(raw)))}
            self._conntrack.forget_all(flow.identity for flow in flows if flow.asked[_ADDRESS] in here)


def _is_asked(flow: DatagramFlow, port: Place) -> bool:
    """Return whether a flow was sent to `port`, whose address may be the wildcard."""
    address = IPv4Address(port.address)
    there = endpoint(address, port.port)
    return flow.asked == there if address != ANY_ADDRESS else flow.asked[4:] == there[4:]
