"""Whether the swarm is halted because a node has seen newer state than the managers have, and its acceptance. Pure.

`swarmpy/model/cluster/state_history.py` explains how that is noticed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.policy import remedies
from swarmpy.manager.store import tables
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import BACKUP_TARGETS, CLUSTERS, NEWER_STATES, NODES, SERVICES, STATE_HISTORY
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster, get_cluster
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.state_history import HISTORY_ID, NewerState, StateMark
from swarmpy.model.storage.backup_target import BackupTarget, Ownership
from swarmpy.reasons import Reason

_WRITABLE_WHILE_HALTED: Final = (
    *(tables.ALERT_RECEIVERS, tables.ALERTS, tables.ALERT_MUTES),
    *(tables.USERS, tables.TOKENS, tables.SSO_ISSUERS),
)


def current_mark(view: StoreView, node_id: str) -> bytes:
    """Return the signed mark of this state for a node; empty if the swarm has no history yet."""
    history, cluster = view.get(STATE_HISTORY, HISTORY_ID), find_cluster(view)
    if history is None or cluster is None:
        return b""
    return history.sign(StateMark(history.epochs[-1].id, view.revision, cluster.recovered_at), node_id)


def newer_mark(view: StoreView, node_id: str, signed: bytes) -> StateMark | None:
    """Return a node's mark if it proves state that the managers lack, and that no admin has given up since."""
    mark = lost_mark(view, node_id, signed)
    return None if mark is None or _is_given_up(view, mark) else mark


def lost_mark(view: StoreView, node_id: str, signed: bytes) -> StateMark | None:
    """Return a node's mark if it proves state that the managers lack, even if an admin has given that up."""
    history = view.get(STATE_HISTORY, HISTORY_ID)
    if history is None or (mark := history.verify(signed, node_id)) is None:
        return None
    return None if history.contains(mark, view.revision) else mark


def is_halted(view: StoreView) -> bool:
    """Return whether the managers must not act. That lasts until the leader has carried out an acceptance."""
    return bool(view.all(NEWER_STATES))


def unaccepted_states(view: StoreView) -> list[NewerState]:
    """Return the reports that wait for an admin, by their nodes' names."""
    waiting = (state for state in view.all(NEWER_STATES) if not _is_given_up(view, state.mark))
    return sorted(waiting, key=lambda state: (state.name, state.id))


def must_stop_first(view: StoreView, state: NewerState) -> bool:
    """Return whether a node must stop its tasks before an acceptance ends the halt, as one must never run twice."""
    services = (service for name in state.tasks for service in view.find(SERVICES, "name", name.rpartition(".")[0]))
    return _is_given_up(view, state.mark) and any(service.at_most_one for service in services)


def halted_error(code: Code) -> SwarmError:
    message = (
        "the swarm is halted, because a node has seen newer state than the managers have: see `swarmpy alert issues` "
        f"on a manager, and have an admin restore a newer snapshot or run {remedies.ACCEPT_OLDER_STATE.quoted}"
    )
    return SwarmError(code, message, reason=Reason.STATE_OUTDATED)


def check_not_halted(tx: Transaction, _caller: object, changes: Sequence[RowChange[Any]]) -> None:
    """Refuse a user's change that the halted managers would not carry out. Access and alerts can still be changed."""
    if any(change.table not in _WRITABLE_WHILE_HALTED for change in changes) and unaccepted_states(tx):
        raise halted_error(Code.FAILED_PRECONDITION)


def uncompared_nodes(view: StoreView) -> list[str]:
    """Return the names of the nodes that have not connected during the halt, and so may have newer data."""
    return sorted(node.name for node in view.all(NODES) if not node.is_unconfirmed)


def accept_older_state(tx: Transaction, now: float) -> None:
    """Give up the newer state, as a recovery does. `recovery/history.py` then ends the halt.

    Raises:
        SwarmError: FAILED_PRECONDITION, the swarm is not halted.
    """
    if not (states := unaccepted_states(tx)):
        raise precondition("no node has reported newer state than the managers have, so there is nothing to accept")
    cluster, latest = get_cluster(tx), max(state.mark.recovered_at for state in states)
    for target in list(tx.all(BACKUP_TARGETS)):
        tx.update(BACKUP_TARGETS, inherited_target(target, cluster))
    tx.update(CLUSTERS, replace(cluster, recovered_at=max(now, math.nextafter(latest, math.inf)), updated_at=now))


def inherited_target(target: BackupTarget, cluster: Cluster) -> BackupTarget:
    """Mark a backup target as inherited from the swarm that is being recovered.

    The recovered swarm may take the target over from that swarm, but from no other.
    """
    if target.is_read_only or target.ownership is not Ownership.OWN:
        return target
    return replace(target, ownership=Ownership.INHERITED, other_owner=cluster.identity)


def _is_given_up(view: StoreView, mark: StateMark) -> bool:
    """Return whether an admin has recovered the swarm, or accepted older state, since a mark was issued."""
    return mark.recovered_at < get_cluster(view).recovered_at
