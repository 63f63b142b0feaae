"""The loop that probes the other nodes and reports which of them are unreachable."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import ip_address
from typing import Final, Protocol

import structlog

from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress, Transport
from swarmpy.model.networking.ping import PeerFault
from swarmpy.util.addresses import ECHO_PORT, is_ip_address
from swarmpy.util.aio.repeat import Repeat, repeat
from swarmpy.util.clock import Clock
from swarmpy.worker.network.peers.contacts import ContactedPeers
from swarmpy.worker.network.peers.detector import FailureDetector

_log: Final = structlog.get_logger()


class Prober(Protocol):
    """Implemented by `probes.PeerProber`."""

    def add(self, node_id: str, address: str) -> None: ...
    def remove(self, node_id: str) -> None: ...
    def send(self, node_id: str, attempt: int) -> None: ...
    def collect(self) -> dict[str, int]: ...
    def close(self) -> None: ...


def can_probe(source: str, address: str) -> bool:
    """Return whether probes from `source` can reach `address`. A loopback address reaches only its own machine."""
    if not is_ip_address(address):
        return False
    own, other = ip_address(source), ip_address(address)
    return own.version == other.version and own.is_loopback == other.is_loopback and not other.is_unspecified


class PeerMonitor:
    """Learns the cluster's nodes from the endpoint updates, and probes them.

    Attributes:
        nodes: the address records of all nodes, including this one.
        addresses: the addresses of the peers that are probed, by node ID.
        idle: the addresses of the peers to which this node sends no traffic. They are tested less often.
        drops: how often each current peer has been declared unreachable, by node ID.
        echo_port_publishers: the IDs of the services that publish the UDP port of the MTU test.
        updated: set when `nodes`, `addresses` or `echo_port_publishers` has changed. `PeerFaultFinder` clears it.
    """

    busy: frozenset[str] = frozenset()

    def __init__(
        self,
        node_id: str,
        source: str,
        make_prober: Callable[[str], Prober],
        idle_among: Callable[[frozenset[str]], frozenset[str]],
        contacted: ContactedPeers,
        clock: Clock,
        on_change: Callable[[frozenset[str]], None],
        repeat: Repeat = repeat,
    ) -> None:
        """
        Args:
            source: this node's data address.
            idle_among: `PeerTraffic.idle_among`.
            on_change: called with the IDs of all unreachable nodes whenever they change.
            repeat: runs the steps, and waits between them in the time of `clock`.
        """
        self._node_id = node_id
        self.source = source
        self._make_prober = make_prober
        self._idle_among = idle_among
        self._contacted = contacted
        self._clock = clock
        self._on_change = on_change
        self._repeat = repeat
        self._detector = FailureDetector(clock.monotonic())
        self._nodes_changed = asyncio.Event()
        self._cannot_probe = False
        self.applied = 0
        self.nodes: dict[str, NodeAddress] = {}
        self.addresses: dict[str, str] = {}
        self.idle: frozenset[str] = frozenset()
        self.unreachable: frozenset[str] = frozenset()
        self.drops: Counter[str] = Counter()
        self.echo_port_publishers: set[str] = set()
        self.updated = asyncio.Event()

    def reset(self, on_applied: Callable[[], None]) -> None:
        self.applied = 0

    def apply_update(self, update: EndpointsUpdate) -> None:
        self.applied = update.revision
        for row in update.nodes:
            has_rebooted = row.boot_id != self.nodes.get(row.node_id, row).boot_id
            if row.node_id in self.addresses and (row.is_down or has_rebooted):
                self._detector.record_report(row.node_id, self._clock.monotonic())
        if update.complete or update.nodes or update.removed_nodes:
            kept = {} if update.complete else self.nodes
            rows = kept | {row.node_id: row for row in update.nodes}
            self.nodes = {node_id: row for node_id, row in rows.items() if node_id not in update.removed_nodes}
            self._nodes_changed.set()
        self._follow_services(update)

    def _follow_services(self, update: EndpointsUpdate) -> None:
        was_published = bool(self.echo_port_publishers)
        if update.complete:
            self.echo_port_publishers.clear()
        for service in update.services:
            if any(port.published == ECHO_PORT and port.transport is Transport.UDP for port in service.ports):
                self.echo_port_publishers.add(service.service_id)
            else:
                self.echo_port_publishers.discard(service.service_id)
        self.echo_port_publishers.difference_update(update.removed_services)
        if was_published != bool(self.echo_port_publishers):
            self.updated.set()

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Do nothing. All receivers of endpoint updates get this call, but `node_ids` came from this monitor."""

    @property
    def own_addresses(self) -> set[str]:
        """This node's data address and its WireGuard mesh address. They differ until the node has moved to the mesh."""
        row = self.nodes.get(self._node_id)
        return {self.source, row.mesh.address} if row is not None and row.mesh is not None else {self.source}

    def silent_for_s(self) -> Mapping[str, float]:
        """Return for how long each peer that does not answer has been silent, by node ID."""
        now_s = self._clock.monotonic()
        return {node_id: now_s - since_s for node_id, since_s in self._detector.silent_peers()}

    def lossy_peers(self) -> list[PeerFault]:
        return list(self._detector.lossy_peers(self._clock.monotonic()))

    async def run(self) -> None:
        """Probe until cancelled. No timer runs while there is no peer."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._contacted.run())
            group.create_task(self._probe())

    async def _probe(self) -> None:
        with contextlib.closing(self._make_prober(self.source)) as prober:
            while True:
                await self._nodes_changed.wait()
                await self._repeat(partial(self._poll, prober))

    def _poll(self, prober: Prober) -> float | None:
        """Run one step, and return the delay until the next, or None if there is no peer."""
        if self._nodes_changed.is_set():
            self._nodes_changed.clear()
            self._follow_nodes(prober)
        self._step(prober)
        return max(0.0, self._detector.next_step_s - self._clock.monotonic()) if self.addresses else None

    def _follow_nodes(self, prober: Prober) -> None:
        wanted = {
            row.node_id: row.address
            for row in self.nodes.values()
            if row.node_id != self._node_id
            and (self.addresses.get(row.node_id) == row.address or can_probe(self.source, row.address))
        }
        for node_id, address in self.addresses.items() - wanted.items():
            self._contacted.discard(address)
            self._detector.remove(node_id)
            prober.remove(node_id)
            del self.drops[node_id]
        for node_id, address in wanted.items() - self.addresses.items():
            # Outside the WireGuard mesh, a firewall may block probes and still allow overlay traffic. There, a silent
            # peer counts as unreachable only if it has answered before.
            mesh = self.nodes[node_id].mesh
            is_on_mesh = mesh is not None and mesh.address == address
            self._detector.add(node_id, must_answer=is_on_mesh or address in self._contacted.addresses)
            if self.nodes[node_id].is_down:
                self._detector.record_report(node_id, self._clock.monotonic())
            prober.add(node_id, address)
        self.addresses = wanted
        self.idle = self._detector.idle = frozenset()
        self.updated.set()

    def _follow_traffic(self) -> None:
        if (idle := self._idle_among(frozenset(self.addresses.values()))) != self.idle:
            self.idle = idle
            self._detector.idle = frozenset(node_id for node_id, address in self.addresses.items() if address in idle)

    def _step(self, prober: Prober) -> None:
        now_s = self._clock.monotonic()  # read first, so that a stall cannot make an answered probe look overdue
        if now_s >= self._detector.next_round_s:
            self._follow_traffic()
        if answers := prober.collect():
            self._contacted.add([self.addresses[node_id] for node_id in answers])
        probes = self._detector.step(now_s, answers)
        if self._detector.unreachable != self.unreachable:
            self._publish(self._detector.unreachable)
        failure: OSError | None = None
        for node_id, attempt in probes:
            try:
                prober.send(node_id, attempt)
            except OSError as error:
                failure = error
                self._detector.abandon_probes(node_id)
        if failure is not None and not self._cannot_probe:
            _log.warning("peer_probes_failed", source=self.source, error=str(failure))
        if probes:
            self._cannot_probe = failure is not None

    def _publish(self, unreachable: frozenset[str]) -> None:
        before, self.unreachable = self.unreachable, unreachable
        self._on_change(unreachable)
        for node_id in sorted(unreachable - before):
            self.drops[node_id] += 1
            _log.warning("peer_unreachable", node_id=node_id, address=self.addresses[node_id])
        for node_id in sorted((before - unreachable) & self.addresses.keys()):
            _log.info("peer_reachable", node_id=node_id, address=self.addresses[node_id])
