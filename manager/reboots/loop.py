"""The leader's `reboots` loop, which performs the actions that `plan.py` chooses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.membership.group import RaftGroup
from swarmpy.manager.membership.hand_over import hand_over
from swarmpy.manager.membership.restarts import HandOver
from swarmpy.manager.reboots import plan
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import NodeReboot
from swarmpy.util.clock import Clock, ClockJumpDetector

POLL_INTERVAL_S: Final = 0.5
_log: Final = structlog.get_logger()


class RebootRunner:
    """Reboots the queued nodes in turn.

    Args:
        send_order: takes a node's id and its current boot id, and orders the node to reboot. Returns the node's reason
            for refusing, or an empty string.
    """

    def __init__(
        self, store: Store, raft: RaftGroup, clock: Clock, send_order: Callable[[str, str], Awaitable[str]]
    ) -> None:
        self._store, self._raft, self._clock, self._send_order = store, raft, clock, send_order
        self._started_at, self._jumps = clock.now(), ClockJumpDetector(clock)
        self._accepted: tuple[str, int] | None = None

    async def run(self) -> None:
        await keep_watching("reboots", self._store, self._follow, NODES)

    async def _follow(self, watch: Watch) -> None:
        while True:
            while any(node.reboot for node in self._store.view().all(NODES)):
                await self._act()
                watch.drain()
            while not any(change.after and change.after.reboot for change in (await watch.next()).changes_to(NODES)):
                continue

    async def _act(self) -> None:
        match self._plan(self._store.view()):
            case plan.SetReboot():
                if await self._store.update(self._advance):
                    return
            case plan.Order(node, reboot) if self._accepted != (node.id, reboot.revision):
                await self._order(node, reboot)
            case HandOver():
                await hand_over(self._raft, "this manager is rebooted next")
        await self._clock.sleep(POLL_INTERVAL_S)

    def _plan(self, view: StoreView) -> plan.Action | None:
        now_s, since = self._clock.now(), self._jumps.last_jump_at() or self._started_at
        return plan.next_action(view, self._raft.status(), now_s, since)

    def _advance(self, tx: Transaction) -> bool:
        """Plan the next reboot step again inside the transaction and store it, so that no other write comes between."""
        action = self._plan(tx)
        if not isinstance(action, plan.SetReboot):
            return False
        tx.update(NODES, replace(action.node, reboot=action.reboot))
        return not (action.reboot and action.reboot.message)

    async def _order(self, node: Node, reboot: NodeReboot) -> None:
        try:
            refusal = await self._send_order(node.id, reboot.boot_id)
        except SwarmError as error:  # the node may already be rebooting; retries end after `plan.ORDER_TIMEOUT_S`
            _log.info("reboot_order_unconfirmed", node=node.id, reason=error.message)
            return
        _log.info("reboot_ordered", node=node.id, refusal=refusal)

        def record_refusal(tx: Transaction) -> None:
            if (row := tx.get(NODES, node.id)) is not None and row.reboot == reboot:
                tx.update(NODES, replace(row, reboot=plan.failed(reboot, refusal, self._clock.now())))

        if refusal:
            await self._store.update(record_refusal)
        else:
            self._accepted = node.id, reboot.revision
