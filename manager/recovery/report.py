"""The text of the recovery report, which tells the user what was kept and what was lost. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from swarmpy.backup.snapshot.format import SnapshotHeader
from swarmpy.manager.recovery.source import RecoverySource
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import BACKUP_TARGETS, CONFIGS, NETWORKS, NODES, SERVICES, TASKS, Table
from swarmpy.model.cluster.node import Node
from swarmpy.util.units import format_utc

COUNTED_TABLES: Final[tuple[Table[Any], ...]] = (NODES, SERVICES, CONFIGS, NETWORKS, TASKS)
MIN_RIVAL_QUORUM: Final = 2
"""The fewest former managers that could form a quorum without this one: two out of three."""


def force_report(
    source: RecoverySource, revision: int, demoted: Sequence[Node], own: Node, old_log: Path
) -> tuple[str, ...]:
    """Return the report lines for a forced recovery from this manager's own log.

    Args:
        revision: the state's revision before the recovery.
        own: this node's row before the recovery.
    """
    lines = [f"kept: the state of this manager at revision {revision}: {format_counts(source.state)}"]
    uncommitted = source.index - source.committed
    if uncommitted:
        lines.append(
            f"kept: the last {_format_entries(uncommitted)} of its log ({source.committed + 1} to "
            f"{source.index}), not known to "
            "be committed: clients may have been told that these writes failed"
        )
    else:
        lines.append("every entry of its log was known to be committed; what other managers committed later is lost")
    if own.manager is not None and own.manager.learner:
        lines.append("warning: this manager was catching up and had no vote: its state may be old")
    lines += _demotion_lines(demoted)
    lines.append(f"the previous log is in {old_log}: remove it once the swarm is healthy")
    return tuple(lines)


def restore_report(
    source: RecoverySource, header: SnapshotHeader, revision: int, demoted: Sequence[Node], addr: str
) -> tuple[str, ...]:
    """Return the report lines for a restore from a snapshot file."""
    saved = format_utc(header.created_at)
    lines = [
        f"kept: the state at revision {revision}: {format_counts(source.state)}",
        f"kept: the swarm's id ({header.cluster.id}), root certificate and join tokens: certificates remain valid",
        f"not kept: changes made after {saved}, and this node's previous identity",
        *_demotion_lines(demoted),
    ]
    if (mesh := header.cluster.spec.mesh) is not None:
        lines.append(
            f"kept: the mesh ({mesh.address_range}, {mesh.port}/udp): a node gets tasks once `swarmpy node ls` shows "
            "it as active there"
        )
    if len(source.state.rows(BACKUP_TARGETS)):
        lines.append("replicas with data wait for their nodes, or for `swarmpy volume restore --lost`")
        lines.append(
            "backup targets start out read-only: `swarm restore` reopens the one that it has read, and `swarmpy backup "
            "target update --writable NAME` any other"
        )
    known = [node.manager.addr for node in demoted if node.manager is not None]
    if addr not in known and known:
        lines.append(
            f"workers expect a manager at {', '.join(known)}, but this one is at {addr}: workers that do not "
            "reconnect must leave with `swarmpy swarm leave --force` and join again"
        )
    return tuple(lines)


def format_counts(state: StoreState) -> str:
    """Return how many objects there are: "3 nodes, 1 service, 0 configs, 12 tasks"."""
    return ", ".join(f"{len(state.rows(t))} {t.noun}{'' if len(state.rows(t)) == 1 else 's'}" for t in COUNTED_TABLES)


def _demotion_lines(nodes: Sequence[Node]) -> list[str]:
    if not nodes:
        return []
    named = ", ".join(f"{n.name} ({n.manager.addr})" if n.manager is not None else n.name for n in nodes)
    if len(nodes) == 1:
        lines = [f"demoted manager: {named}; it is now a worker, and down until it reconnects"]
    else:
        lines = [f"demoted managers: {named}; they are now workers, and down until they reconnect"]
    if len(nodes) >= MIN_RIVAL_QUORUM:
        lines.append(
            "warning: former managers that restart with their old state may elect their own leader: first remove "
            "the `manager` directory from each one's state directory"
        )
    return lines


def _format_entries(count: int) -> str:
    return "entry" if count == 1 else f"{count} entries"
