"""The nftables VIP tables in the namespaces of this node's tasks. Runs on the network thread."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.nft.conntrack import Conntrack
from swarmpy.worker.network.nft.dns_redirect import redirect_dns
from swarmpy.worker.network.nft.internal_only import allow_outbound, block_outbound
from swarmpy.worker.network.nft.vip import WithdrawnBackends
from swarmpy.worker.network.nft.vip_waits import VipWaitTable
from swarmpy.worker.network.nft.vips import VipTable
from swarmpy.worker.network.snapshot import VipUpdate
from swarmpy.worker.network.wiring import DNS_PORT, TaskNetworkConfig

_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _TaskVipTableState:
    sock: NetfilterSocket
    table: VipTable
    waits: VipWaitTable
    conntrack: Conntrack
    service_id: str
    interfaces: tuple[IPv4Interface, ...]


class TaskVipTableManager:
    """Manages one VIP table per task.

    Each table's socket keeps the task's namespace alive, so call `close_task` before removing the namespace.
    """

    def __init__(self, namespace: Callable[[str], Path], rng: random.Random) -> None:
        """Create the manager.

        Args:
            namespace: returns the path of a task's pinned namespace.
        """
        self._namespace = namespace
        self._rng = rng
        self._tasks: dict[str, _TaskVipTableState] = {}
        self._withdrawn: dict[str, WithdrawnBackends] = {}

    def close(self) -> None:
        """Close the sockets. The tables stay in the kernel."""
        for task_id in list(self._tasks):
            self.close_task(task_id)

    def open_task(self, wiring: TaskNetworkConfig) -> None:
        """Create a task's tables, or reuse the existing ones with their contents.

        A task on no network gets no VIP table.

        Raises:
            SwarmError: NOT_FOUND if the task has no namespace; or the kernel rejects the change.
        """
        if wiring.task_id in self._tasks:
            return
        redirects_dns = wiring.name_port not in (0, DNS_PORT)
        if not wiring.links and not redirects_dns and not wiring.enclosed:
            return
        sock = open_in(self._namespace(wiring.task_id), NetfilterSocket.open)
        try:
            if redirects_dns:
                redirect_dns(sock, IPv4Address(TASK_NAME_SERVER), wiring.name_port)
            if wiring.enclosed:
                block_outbound(sock, wiring.way_out, (IPv4Address(link.row.gateway) for link in wiring.local_links))
            table = VipTable(sock, rng=self._rng)
            if wiring.links:
                table.ensure()
        except BaseException:
            sock.close()
            raise
        if wiring.links:
            waits = VipWaitTable(sock, wiring.service_id)
            own = tuple(link.interface for link in wiring.links)
            self._tasks[wiring.task_id] = _TaskVipTableState(
                sock, table, waits, Conntrack(sock), wiring.service_id, own
            )
        else:
            sock.close()

    def change_links(self, before: TaskNetworkConfig, wiring: TaskNetworkConfig) -> None:
        """Update a task's tables after its links changed. The caller must sync its VIPs afterwards.

        The old VIPs stay until then, because a connection started without its VIP rule would never be established.
        """
        if not wiring.links:
            self.change([VipUpdate(wiring.task_id, whole=True)])
        self.close_task(wiring.task_id)
        if before.enclosed and not wiring.enclosed:
            with open_in(self._namespace(wiring.task_id), NetfilterSocket.open) as sock:
                allow_outbound(sock)
        self.open_task(wiring)

    def close_task(self, task_id: str) -> None:
        self._withdrawn.pop(task_id, None)
        task = self._tasks.pop(task_id, None)
        if task is not None:
            task.sock.close()

    def retain(self, task_ids: Collection[str]) -> None:
        """Close the sockets of all tasks not in `task_ids`."""
        for task_id in [t for t in self._tasks if t not in task_ids]:
            self.close_task(task_id)

    def change(self, updates: Iterable[VipUpdate]) -> frozenset[str]:
        """Apply VIP updates, and return the IDs of tasks whose update failed. Tasks without a table are skipped."""
        failed = set()
        for update in updates:
            task = self._tasks.get(update.task_id)
            if task is None:
                continue
            try:
                withdrawn = _apply_update(task, update)
            except SwarmError as error:
                _log.warning("task_vip_update_failed", task=update.task_id, error=error.message)
                failed.add(update.task_id)
            else:
                if withdrawn:
                    self._withdrawn[update.task_id] = self._withdrawn.get(update.task_id, frozenset()) | withdrawn
        return frozenset(failed)

    def cleanup_step(self) -> bool:
        """Delete one task's UDP flows to withdrawn backends, and return whether more tasks remain.

        Without this, a client that never pauses would keep sending to a backend that is gone. The deletion takes the
        kernel a few milliseconds per task, so it is separate from `change`.
        """
        for task_id in list(self._withdrawn)[:1]:
            task, withdrawn = self._tasks[task_id], self._withdrawn.pop(task_id)
            back = {(vip, backend) for vip, backend in withdrawn if backend in task.table.destinations(vip)}
            try:
                task.conntrack.delete_backend_flows(withdrawn - back)
            except SwarmError as error:
                _log.warning("conntrack_cleanup_failed", task=task_id, error=error.message)
        return bool(self._withdrawn)


def _apply_update(task: _TaskVipTableState, update: VipUpdate) -> WithdrawnBackends:
    current = task.table.vips.keys()
    remove = current - {vip.address for vip in update.vips} if update.whole else current & update.remove
    try:
        task.waits.change(update.vips, remove, lambda address: task.table.vips.get(address, ()))
    except SwarmError as error:  # continue, because the VIPs' backends must be updated regardless
        _log.warning("vip_wait_update_failed", task=update.task_id, error=error.message)
    return task.table.change((vip.seen_by(task.service_id, task.interfaces) for vip in update.vips), remove=remove)
