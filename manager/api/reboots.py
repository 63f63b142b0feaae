"""API operations on reboots: queue nodes, and cancel. The leader's `reboots` loop does the rest."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.membership.restarts import require_unlock_key
from swarmpy.manager.reboots import plan as reboot_plan
from swarmpy.manager.reboots import requests as reboot_requests
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import MAX_NODES
from swarmpy.util.clock import Clock


class RebootsApi:
    def __init__(self, store: ApiStore, clock: Clock) -> None:
        self._store, self._clock = store, clock

    def check(self, refs: Sequence[str], *, force: bool) -> Sequence[str]:
        """Return what the reboots would interrupt. Raises if `start` would refuse one of the nodes."""
        view = self._store.view()
        return reboot_requests.warnings(view, _checked_nodes(view, refs, force))

    async def start(self, refs: Sequence[str], request_id: str, unlock_key: str, *, force: bool) -> None:
        """Queue the nodes for a reboot. If any node is refused, none is queued."""
        if not 0 < len(refs) <= MAX_NODES:
            raise invalid(f"name 1 to {MAX_NODES} nodes to reboot; a second request adds more to the queue")

        def change(tx: Transaction) -> None:
            nodes = _checked_nodes(tx, refs, force)
            if any(node.manager is not None for node in nodes):
                require_unlock_key(tx, unlock_key, "one that reboots")
            for node in nodes:
                reboot = reboot_requests.queued(node, tx.revision, self._clock.now(), force=force)
                tx.update(NODES, replace(node, reboot=reboot))

        await self._store.update(change, request_id=request_id)

    async def cancel(self, request_id: str) -> Sequence[str]:
        """Cancel all reboots, and return the ids of their nodes."""
        change = partial(_cancel_some, self._clock.now())
        canceled = batch = await self._store.update(change, request_id=request_id)
        while len(batch) == MAX_NODES:
            batch = await self._store.update(change)
            canceled = [*canceled, *batch]
        return canceled


def _checked_nodes(view: StoreView, refs: Sequence[str], force: bool) -> list[Node]:
    nodes = list({node.id: node for node in (find_node(view, ref) for ref in refs)}.values())
    reboot_requests.check(view, nodes, force=force)
    return nodes


def _cancel_some(now_s: float, tx: Transaction) -> list[str]:
    """Cancel a batch of reboots. Queued ones go first, since canceling a running one would start the next."""
    found = [(node, node.reboot) for node in tx.all(NODES) if node.reboot and not node.reboot.is_canceled]
    batch = sorted(found, key=lambda pair: pair[1].has_begun)[:MAX_NODES]
    for node, reboot in batch:
        tx.update(NODES, replace(node, reboot=reboot_plan.canceled(tx, node, reboot, now_s)))
    return [node.id for node, _ in batch]
