"""The leader's `members` loop, which reconciles Raft's members and the node rows with the nodes' desired roles."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.membership.group import RaftGroup, active_members, demoted_members, member_ids_of
from swarmpy.manager.membership.plan import (
    AddLearner,
    MembershipStep,
    PromoteLearner,
    RemovalBlockedByQuorum,
    RemoveRaftMember,
    TransferLeadership,
    dead_managers,
    next_feature_level,
    next_step,
    sync_manager_statuses,
)
from swarmpy.manager.raft.types import MemberChange, MemberChangeKind, MembershipChangeEntry
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, MANAGERS, NODES, UPGRADES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import find_cluster, get_cluster
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.cluster.node import Node, with_spec
from swarmpy.model.cluster.upgrade import UPGRADE_ID
from swarmpy.util.clock import Clock, until_tick_s

log = structlog.get_logger()

POLL_INTERVAL_S: Final = 0.2
LONE_POLL_INTERVAL_S: Final = 1.0
"""The poll interval in a swarm with one manager, where there is no other Raft member's progress to follow."""
RETRYABLE: Final = frozenset({Code.FAILED_PRECONDITION, Code.UNAVAILABLE, Code.NOT_LEADER})


class MembershipReconciler:
    """Reconciles Raft membership after every node change, and polls Raft's progress five times a second.

    Args:
        lock: held during a membership change; shared with the handler of join and leave requests.
    """

    def __init__(self, store: Store, group: RaftGroup, clock: Clock, lock: asyncio.Lock) -> None:
        self._store, self._group, self._clock, self._lock = store, group, clock, lock
        self._unreachable_since_s: dict[int, float] = {}
        self._last_step: MembershipStep | None = None

    async def run(self) -> None:
        """Reconcile membership until cancelled."""
        await keep_watching("members", self._store, self._follow, NODES, CLUSTERS, UPGRADES)

    async def _follow(self, watch: Watch) -> None:
        while True:
            async with self._lock:
                changed = await self._reconcile()
            if not changed:
                await next_or_deadline(watch, self._clock, self._clock.monotonic() + self._poll_interval_s())
                watch.drain()

    def _poll_interval_s(self) -> float:
        status = self._group.status()
        is_alone = status.peers and len(member_ids_of(status.conf)) == 1 and self._last_step is None
        return until_tick_s(self._clock, LONE_POLL_INTERVAL_S) if is_alone else POLL_INTERVAL_S

    async def _reconcile(self) -> bool:
        """Take the next step, if any; return whether to check again immediately."""
        view, status = self._store.view(), self._group.status()
        nodes, cluster = list(view.find(NODES, "group", MANAGERS)), find_cluster(view)
        if cluster is None or not status.peers:
            return False
        self._track_unreachable()
        dead = dead_managers(
            nodes, status, self._unreachable_since_s, self._clock.monotonic(), cluster.spec.remove_dead_managers_after_s
        )
        for node in dead:
            log.warning("dead_manager_demoted", node=node.id)
        rows = dead or sync_manager_statuses(nodes, status)
        level = next_feature_level(cluster, nodes, status, view.get(UPGRADES, UPGRADE_ID))
        if rows or level is not None:
            return await self._write(rows, level, self._clock.now())
        if demoted_members(nodes):
            nodes = list(view.all(NODES))  # a promoted node is indexed as a worker until its manager joins
        return await self._apply_step(next_step(nodes, status, self._clock.now()))

    def _track_unreachable(self) -> None:
        status, now_s = self._group.status(), self._clock.monotonic()
        unreachable = member_ids_of(status.conf) - active_members(status)
        self._unreachable_since_s = {
            member_id: self._unreachable_since_s.get(member_id, now_s) for member_id in unreachable
        }

    async def _write(self, rows: list[Node], level: int | None, now_s: float) -> bool:
        """Write node rows; return False if any row has changed since it was read.

        The conflicting change may not be applied yet. Retrying immediately would starve the event loop and keep that
        change from ever being applied.
        """
        try:
            await self._store.update(_write_rows(rows, level, now_s))
        except SwarmError as error:
            if error.code is not Code.OUT_OF_SEQUENCE:
                raise
            return False
        return True

    async def _apply_step(self, step: MembershipStep | None) -> bool:
        last_step, self._last_step = self._last_step, step
        match step:
            case None:
                return False
            case RemovalBlockedByQuorum():
                if step != last_step:
                    log.warning(
                        "member_removal_blocked",
                        member=step.member_id,
                        reason=f"{step.reason}, but removing it would lose the quorum",
                    )
                return False
            case TransferLeadership():
                log.info("leadership_transfer_started", reason="this manager was demoted")
                await self._try_change(self._group.transfer)
                return False
            case AddLearner():
                log.info("member_admitted", member=step.member_id)
                return await self._try_change(lambda: self._change(MemberChangeKind.ADD_LEARNER, step.member_id))
            case PromoteLearner():
                log.info("member_promoted", member=step.member_id)
                return await self._try_change(lambda: self._change(MemberChangeKind.ADD_VOTER, step.member_id))
            case RemoveRaftMember():
                log.info("member_removed", member=step.member_id, reason=step.reason)
                return await self._try_change(lambda: self._change(MemberChangeKind.REMOVE, step.member_id))

    async def _change(self, kind: MemberChangeKind, member_id: int) -> None:
        await self._group.change_members(MembershipChangeEntry(changes=(MemberChange(kind, member_id),)))

    async def _try_change(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Run a Raft operation; return False if it failed on a concurrent change, no quorum or lost leadership."""
        try:
            await work()
        except SwarmError as error:
            if error.code not in RETRYABLE:
                raise
            log.info("membership_change_failed", reason=error.message)
            return False
        return True


def _write_rows(rows: list[Node], level: int | None, now_s: float) -> Callable[[Transaction], None]:
    """Return a transaction function that writes as many rows as fit. The next pass picks up the rest."""

    def change(tx: Transaction) -> None:
        for row in rows:
            if tx.is_full:
                return
            before = tx.get(NODES, row.id)
            is_same = before is not None and before.spec == row.spec
            revision = row.spec_revision if is_same else tx.revision
            tx.update(NODES, with_spec(row, row.spec, revision=revision, now_s=now_s))
        if level is not None:
            tx.update(CLUSTERS, replace(get_cluster(tx), feature_level=level))

    return change
