"""Synchronization of this node's kernel network state with the cluster's endpoints.

An update is applied immediately. Updates that arrive while that is in progress are applied together afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.concurrency.activities import attempt, record_failure
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.link.pool import SubnetConstraints
from swarmpy.worker.network.records import TaskNetworkConfigStore
from swarmpy.worker.network.snapshot import NetworkSnapshot, PrivatePort, VipUpdate
from swarmpy.worker.network.view import NetworkView, PendingNetworkChanges, ipv4_addresses
from swarmpy.worker.network.wiring import TaskNetworkConfig

RETRY_DELAY_S: Final = 1.0
BATCH_DELAY_FACTOR: Final = 4.0
"""Non-urgent changes are delayed by this factor times the duration of the last update of the tasks' nftables."""
MAX_BATCH_DELAY_S: Final = 1.0
_log = structlog.get_logger()


class NetworkApplier(Protocol):
    """Applies changes to the kernel's tables, in the order requested."""

    async def apply_changes(
        self,
        neighbours: Mapping[str, tuple[Neighbour, ...]],
        vip_updates: Iterable[VipUpdate],
        nodes: frozenset[IPv4Address] | None,
        private_ports: frozenset[PrivatePort] | None,
    ) -> frozenset[str]:
        """Apply the changes, and return the IDs of tasks whose table could not be updated.

        Args:
            nodes: the data addresses of all nodes; None if unchanged.
            private_ports: the private ports of all tasks in the cluster; None if unchanged.
        """

    async def cleanup_step(self) -> bool:
        """Do one step of deferred cleanup, and return whether more remains."""


class KernelNetworkSync:
    """Applies endpoint updates to the VIPs and overlay neighbours of this node's networked tasks.

    `applied` is the last endpoints revision that the kernel reflects. `busy` is always empty, because the task runner
    itself checks whether a draining task still has connections over its networks.
    """

    busy: frozenset[str] = frozenset()

    def __init__(
        self, data_address: str, records: TaskNetworkConfigStore, clock: Clock, on_update: Callable[[], None]
    ) -> None:
        """Create the control loop.

        Args:
            on_update: called after each change of `view`.
        """
        self._on_update = on_update
        self._data_address = data_address
        self._records = records
        self._clock = clock
        self._wake = asyncio.Event()
        self._on_applied: Callable[[], None] = _noop
        self.reset(_noop)

    def reset(self, on_applied: Callable[[], None]) -> None:
        """Discard all known endpoints, as when joining another cluster.

        The kernel's state is not changed until an update with the complete list of endpoints arrives.

        Args:
            on_applied: called whenever `applied` changes, except from within `apply_update`.
        """
        self._on_applied = on_applied
        self._view = NetworkView(self._data_address)
        self._deferred, self._due_s = PendingNetworkChanges(), 0.0
        self._full_sync_tasks = set(self._records.rows)
        self._needs_full_sync = True
        self._unreachable_nodes = self._blocked_overlays = frozenset[str]()
        self.applied = 0

    @property
    def view(self) -> NetworkView:
        return self._view

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Accept an update of the cluster's endpoints.

        `applied` advances to the update's revision once the kernel reflects it, or at once if no task is on a network.
        """
        self._view.apply(update)
        self._on_view_changed()

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Remove the tasks on these nodes from the backends of each VIP, unless the VIP would have no backends left."""
        self._unreachable_nodes = node_ids
        self._avoid_nodes()

    def set_blocked_overlays(self, node_ids: frozenset[str]) -> None:
        """Set the nodes that cannot be reached over overlay networks. VIPs avoid them like unreachable nodes."""
        self._blocked_overlays = node_ids
        self._avoid_nodes()

    def _avoid_nodes(self) -> None:
        self._view.set_unreachable_nodes(self._unreachable_nodes | self._blocked_overlays)
        self._on_view_changed()

    def _on_view_changed(self) -> None:
        self._on_update()
        if not self._records.rows:
            self._view.pop_changes()
            self.applied = self._view.revision
        else:
            self._wake.set()

    def subnet_constraints(
        self, pools: tuple[IPv4Network, ...], peers: Iterable[str], reserved: Iterable[IPv4Network] = ()
    ) -> SubnetConstraints:
        """Return the currently known addresses and subnets that this node's task subnet must not overlap.

        Args:
            pools: the address pools to choose the subnet from.
            peers: additional manager and node addresses.
            reserved: the subnets of node-local networks.
        """
        return SubnetConstraints(pools, self._view.nodes | ipv4_addresses(peers), self._view.subnets.union(reserved))

    def snapshot_for(self, wiring: TaskNetworkConfig) -> NetworkSnapshot | None:
        """Return the neighbours and VIPs of a task's networks.

        If the endpoints are not known yet, return None, and schedule a full sync of the task for when they are.
        """
        if not self._view.is_known:
            self._full_sync_tasks.add(wiring.task_id)
            return None
        neighbours = {network_id: self._view.neighbours(network_id) for network_id in wiring.networks}
        return NetworkSnapshot(neighbours, self._view.vips(wiring.networks), self._view.nodes, self._view.private_ports)

    def resync(self) -> None:
        """Schedule a sync of all endpoints to the kernel. Call this after the `HostNetwork` has been reopened."""
        self._full_sync_tasks |= self._records.rows.keys()
        self._needs_full_sync = True
        self._wake.set()

    async def run(self, kernel: NetworkApplier) -> None:
        """Apply updates until cancelled."""
        while True:
            await self._wait_for_work()
            if not self._view.is_known:
                continue
            if not await self._reconcile(kernel):
                self._wake.set()
                await self._clock.sleep(RETRY_DELAY_S)
            elif self._records.networks():
                # New updates take priority over cleanup, but each pass does at least one cleanup step.
                while await kernel.cleanup_step() and not self._wake.is_set():
                    pass

    async def _wait_for_work(self) -> None:
        """Wait until an update arrives or deferred changes are due."""
        if not self._deferred.vips:
            await self._wake.wait()
        else:
            await wait_with_timeout(self._clock, max(0.0, self._due_s - self._clock.monotonic()), self._wake.wait())
        self._wake.clear()

    async def _reconcile(self, kernel: NetworkApplier) -> bool:
        """Run one reconcile pass, and return whether it succeeded for all tasks.

        Changes that only add backends to a VIP may be deferred and applied together, because each change has to update
        the nftables table of every task.
        """
        view = self._view
        revision = view.revision
        started_s = self._clock.monotonic()
        changes, self._deferred = self._deferred, PendingNetworkChanges()
        changes.add(view.pop_changes())
        if not changes.urgent and not self._full_sync_tasks and started_s < self._due_s:
            self._deferred.vips, changes.vips = changes.vips, self._deferred.vips
        full_sync_tasks, self._full_sync_tasks = self._full_sync_tasks, set()
        everything, self._needs_full_sync = self._needs_full_sync, False
        here = self._records.networks() if changes.neighbours or everything else frozenset[str]()
        neighbours = {n: view.neighbours(n) for n in here if everything or n in changes.neighbours}
        nodes = view.nodes if changes.nodes or everything else None
        vip_updates = self._vip_updates(changes.vips, full_sync_tasks)
        ports = view.private_ports if changes.private_ports or everything else None
        is_due = neighbours or vip_updates or nodes is not None or ports is not None
        try:
            with attempt(Activity.NETWORK):
                failed = (
                    await kernel.apply_changes(neighbours, vip_updates, nodes, ports) if is_due else frozenset[str]()
                )
        except SwarmError as error:
            _log.warning("network_sync_failed", error=error.message)
            self._full_sync_tasks |= self._records.rows.keys()
            self._needs_full_sync = True
            return False
        if failed:
            record_failure(
                Activity.NETWORK, f"task {min(failed)}", precondition("its nftables table cannot be updated")
            )
        self._full_sync_tasks |= failed
        if vip_updates:
            took_s = self._clock.monotonic() - started_s
            self._due_s = self._clock.monotonic() + min(took_s * BATCH_DELAY_FACTOR, MAX_BATCH_DELAY_S)
        if view is self._view and not failed and revision != self.applied:
            self.applied = revision
            self._on_applied()
        return not failed

    def _vip_updates(self, dirty: Mapping[str, set[IPv4Address]], full_sync_tasks: set[str]) -> list[VipUpdate]:
        """Return each task's VIP changes: all VIPs for a task in `full_sync_tasks`, and otherwise only changed VIPs."""
        found = []
        for wiring in self._records.rows.values():
            if not wiring.links:
                continue
            if wiring.task_id in full_sync_tasks:
                found.append(VipUpdate(wiring.task_id, self._view.vips(wiring.networks), whole=True))
                continue
            pairs = [(n, address) for n in wiring.networks for address in dirty.get(n, ())]
            if pairs:
                vips = [(address, self._view.vip(n, address)) for n, address in pairs]
                found.append(
                    VipUpdate(
                        wiring.task_id,
                        tuple(vip for _, vip in vips if vip is not None),
                        tuple(address for address, vip in vips if vip is None),
                    )
                )
        return found


def _noop() -> None:
    """Do nothing. This is the default `on_applied` callback until the node joins a cluster."""
