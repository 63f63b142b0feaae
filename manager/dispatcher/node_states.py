"""The store writes of failure detection: marking a node down, and recording how long nodes have been silent."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.dispatcher.heartbeats import HeartbeatTracker, heartbeat_period
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODE_SILENCES, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.cluster.node import AbsenceCause, Node, NodeAbsence, NodeSilences, is_reachable
from swarmpy.model.states import NodeState
from swarmpy.model.workload.absence import MAX_MISSED_HEARTBEATS

_NO_SILENCES: Final = NodeSilences(id="silences")


def mark_down(tx: Transaction, node_id: str, message: str, cause: AbsenceCause, now: float) -> None:
    node = tx.get(NODES, node_id)
    if is_reachable(node):
        absence = NodeAbsence(since=now, cause=cause)
        tx.update(NODES, replace(node, state=NodeState.DOWN, message=message, absence=absence, updated_at=now))


def mark_silent(causes: Mapping[str, AbsenceCause], now: float, tx: Transaction, node_id: str) -> None:
    """Mark a node as down because its heartbeats have timed out."""
    if (node := tx.get(NODES, node_id)) is None:
        return
    message = f"missed {MAX_MISSED_HEARTBEATS} consecutive heartbeats"
    if node.is_restarting and not node.is_unconfirmed:
        message = "swarmpyd was stopped and has not returned"
    # An unconfirmed node has not connected since the swarm was restored from a backup. Its silence is not a sign of a
    # network partition, so its entry in `causes` is ignored.
    mark_down(tx, node_id, message, AbsenceCause.SILENT if node.is_unconfirmed else causes[node_id], now)


def resume_heartbeats(view: StoreView, live: Collection[Node], now_s: float) -> HeartbeatTracker:
    """Return a new leader's tracker for the nodes that are not down."""
    stored = view.get(NODE_SILENCES, _NO_SILENCES.id) or _NO_SILENCES
    tracker = HeartbeatTracker(stored.partitioned)
    period_s = heartbeat_period(len(live), cluster_spec(view).heartbeat_period_s)
    for node in live:
        silent_s = 0.0 if node.is_unconfirmed else stored.silent_s.get(node.id, 0.0)
        if node.is_restarting and not node.is_unconfirmed:
            tracker.expect_restart(node.id, now_s, period_s, silent_s)
        else:
            tracker.expect_reconnect(node.id, now_s, period_s, silent_s)
    return tracker


async def store_silences(store: Store, tracker: HeartbeatTracker, now_s: float) -> None:
    """Store how long each node has been silent, for the next leader. Nothing is written while no node is silent.

    Outdated nodes are left out: they may need all of the grace period to find a new leader, and must keep their tasks.
    """
    view = store.view()
    silent_s = {
        node_id: seconds
        for node_id, seconds in tracker.silences(now_s).items()
        if (node := view.get(NODES, node_id)) and not node.description.is_outdated
    }
    row = replace(_NO_SILENCES, silent_s=silent_s, partitioned=tuple(sorted(tracker.partitioned)))

    def write(tx: Transaction) -> None:
        if (before := tx.get(NODE_SILENCES, row.id)) is None:
            tx.create(NODE_SILENCES, row)
        else:
            tx.update(NODE_SILENCES, replace(row, version=before.version))

    stored = view.get(NODE_SILENCES, row.id) or _NO_SILENCES
    if replace(stored, version=0) != row:
        await store.update(write)
