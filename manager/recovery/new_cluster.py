"""The state changes that make one manager the only member of a new Raft group. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from swarmpy.errors import precondition
from swarmpy.manager.backups.loader import is_loader_of
from swarmpy.manager.policy.halt import inherited_target
from swarmpy.manager.store import codec
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import (
    ALERT_RECEIVERS,
    BACKUP_TARGETS,
    CLUSTERS,
    NODES,
    SERVICES,
    UPGRADES,
    VOLUME_CLAIMS,
    VOLUME_TRANSFERS,
    Table,
)
from swarmpy.manager.store.view import AppliedStateView, StoreView
from swarmpy.manager.upgrades.plan import after_recovery
from swarmpy.manager.volumes import transitions
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeDescription, NodeSpec
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.model.storage.volume_transfer import TransferStep


@dataclass(frozen=True)
class RecoveringManagerInfo:
    """The node that will be the only manager after recovery.

    `hostname` is needed only if the stored state does not contain that node.
    """

    node_id: str
    addr: str
    hostname: str = ""
    feature_level: int = features.LEVEL


@dataclass(frozen=True)
class RecoveredMembership:
    """The result of a recovery: the remaining manager's new Raft member id, and the former managers' previous rows."""

    member_id: int
    given_up: tuple[Node, ...]


def force_new_cluster(
    state: StoreState,
    index: int,
    founder: RecoveringManagerInfo,
    *,
    now_s: float,
    is_restore: bool = False,
    is_drill: bool = False,
) -> RecoveredMembership:
    """Make `founder` the only manager, with one transaction at log entry `index`.

    Former managers become workers in state DOWN, and reconnect as workers if they are still running. The change is an
    ordinary entry chained to the previous state, so no entry made for the old group can be applied after it.

    Args:
        is_restore: the state is from a snapshot file.
        is_drill: this is a test restore, and the original swarm is still running. See `policy/drill.py`.

    Raises:
        SwarmError: FAILED_PRECONDITION, the state has no cluster, is from a newer release, or does not contain this
            node.
    """
    cluster = require_cluster(state)
    if cluster.feature_level > founder.feature_level:
        raise precondition(
            f"the state has feature level {cluster.feature_level}, but this release supports "
            f"{founder.feature_level}: install a newer release of swarmpy on this node"
        )
    nodes = list(state.rows(NODES).all())
    member_id = cluster.next_raft_id
    demoted = tuple(sorted((n for n in nodes if n.manager and n.id != founder.node_id), key=lambda n: n.name))
    own = _sole_manager_row(state.rows(NODES).get(founder.node_id), founder, member_id, now_s)
    revision = state.revision + 1
    workers = [node for node in nodes if not node.manager and node.id != founder.node_id]
    recovered_at = _recovery_time(cluster, now_s)
    targets = (inherited_target(target, cluster) for target in state.rows(BACKUP_TARGETS).all())
    if is_restore:  # the original swarm may still be running, and writing to the backup targets
        targets = (msgspec.structs.replace(target, is_read_only=True) for target in targets)
    recovered = msgspec.structs.replace(
        cluster,
        next_raft_id=member_id + 1,
        recovered_at=recovered_at,
        is_drill=is_drill if is_restore else cluster.is_drill,
    )
    changes = [
        _put(CLUSTERS, recovered, revision),
        *(_put(BACKUP_TARGETS, target, revision) for target in targets),
        *(
            _put(NODES, msgspec.structs.replace(node, spec_revision=revision), revision)
            for node in (own, *(_demote(node, now_s) for node in demoted))
        ),
        *(_put(NODES, _clear_boot_id(_unconfirmed(node) if is_restore else node), revision) for node in workers),
        *(_put(UPGRADES, after_recovery(upgrade), revision) for upgrade in state.rows(UPGRADES).all()),
        *(_protect_data(state, revision) if is_restore else ()),
        *(_remove_receivers(state) if is_drill else ()),
    ]
    data = codec.encode_entry(state.digest, revision, [codec.EncodedTransaction(changes)])
    state.apply(index, data)
    return RecoveredMembership(member_id, demoted)


def require_cluster(state: StoreState) -> Cluster:
    """Return the cluster row. Raises FAILED_PRECONDITION if there is none."""
    for cluster in state.rows(CLUSTERS).all():
        return cluster
    raise precondition(
        "this manager has not received the state of the swarm yet: recover the swarm from another manager"
    )


def restored_rows(view: StoreView) -> Iterator[tuple[Table[Any], str, Any]]:
    """Yield the changes that protect data from older state, each as a table, an id, and the row or None to delete it.

    Transfers that the state shows as running are ended, since repeating one would overwrite newer data.
    """
    has_backups = bool(view.all(BACKUP_TARGETS))
    for claim in view.all(VOLUME_CLAIMS):
        if (changed := transitions.after_recovery(claim, has_backups=has_backups)) != claim:
            yield VOLUME_CLAIMS, claim.id, changed
    error = "the swarm was restored from a snapshot that was saved meanwhile; check where the data is"
    for transfer in (transfer for transfer in view.all(VOLUME_TRANSFERS) if not transfer.has_ended):
        loaders = (service for service in view.all(SERVICES) if is_loader_of(service.name, transfer))
        yield from ((SERVICES, loader.id, None) for loader in loaders)
        ended = msgspec.structs.replace(transfer, step=TransferStep.ENDED, error=error, message="")
        yield VOLUME_TRANSFERS, transfer.id, ended


def _recovery_time(cluster: Cluster, now_s: float) -> float:
    """Return a time that voids the nodes' marks of this state, even if the clock is behind the previous recovery."""
    return now_s if now_s >= cluster.recovered_at else cluster.recovered_at + 1.0


def _protect_data(state: StoreState, revision: int) -> Iterator[codec.EncodedChange]:
    for table, row_id, row in restored_rows(AppliedStateView(state)):
        yield codec.encode_change(table, row_id, None) if row is None else _put(table, row, revision)


def _remove_receivers(state: StoreState) -> Iterator[codec.EncodedChange]:
    """Delete the alert receivers in a restore drill, which restores a copy of a swarm that is still running.

    The copy's alerts would be false alarms, and its heartbeats would hide an outage of the original swarm.
    """
    return (codec.encode_change(ALERT_RECEIVERS, receiver.id, None) for receiver in state.rows(ALERT_RECEIVERS).all())


def _sole_manager_row(known: Node | None, founder: RecoveringManagerInfo, member_id: int, now_s: float) -> Node:
    status = ManagerStatus(
        raft_id=member_id, addr=founder.addr, leader=True, reachable=True, feature_level=founder.feature_level
    )
    if known is not None:
        spec = msgspec.structs.replace(known.spec, role=NodeRole.MANAGER)
        return msgspec.structs.replace(_clear_boot_id(known), spec=spec, manager=status, clones=(), updated_at=now_s)
    if not founder.hostname:
        raise precondition("the swarm state on this node does not include this node: it was removed from the swarm")
    return Node(
        id=founder.node_id,
        spec=NodeSpec(role=NodeRole.MANAGER),
        description=NodeDescription(hostname=founder.hostname),
        state=NodeState.DOWN,
        message="it has not connected yet",
        created_at=now_s,
        updated_at=now_s,
        manager=status,
    )


def _clear_boot_id(node: Node) -> Node:
    """Clear a node's boot id to force a full endpoint update; its endpoints may not match the recovered state.

    Any pending reboot of the node is dropped too, since the reboot may have happened or been canceled after the state
    was saved.
    """
    return msgspec.structs.replace(node, boot_id="", reboot=None)


def _unconfirmed(node: Node) -> Node:
    """Mark a worker as UNKNOWN after a restore, since it may be gone. It keeps its tasks, but gets no new tasks."""
    if node.is_down:
        return node
    message = "it has not connected since the swarm was restored"
    return msgspec.structs.replace(node, state=NodeState.UNKNOWN, message=message)


def _demote(node: Node, now_s: float) -> Node:
    return msgspec.structs.replace(
        _clear_boot_id(node),
        spec=msgspec.structs.replace(node.spec, role=NodeRole.WORKER),
        manager=None,
        state=NodeState.DOWN,
        message="it was a manager before the swarm was recovered with a single manager",
        updated_at=now_s,
    )


def _put(table: Table[Any], row: Any, revision: int) -> codec.EncodedChange:
    return codec.encode_change(table, row.id, msgspec.structs.replace(row, version=revision))
