"""The issues of nodes that cannot reach each other, from the faults that they report. Pure.

Broken pairs that share a node are one issue, which belongs to the node that is in most of them. A node that is cut off
from all others is therefore one issue, and so is a partition between two sites.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Undecided, new_issue
from swarmpy.manager.alerts.observations import FaultReport, Observations
from swarmpy.manager.policy.pair_advice import (
    NodePair,
    explain_black_hole,
    explain_blocked_overlays,
    explain_loss,
    explain_unreachable,
)
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import cluster_spec
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.ping import PeerFault
from swarmpy.model.placement.desired_slots import RUNTIME_CAPABILITIES

BROKEN_AFTER_S: Final = 30.0
"""How long a fault must last while both nodes are up. By then, the managers have marked a lost node as down."""
_MAX_NAMES: Final = 3


@dataclass(frozen=True, slots=True)
class _BrokenPath:
    """A path from one node to another that is reported as broken. `is_certain` is set after `BROKEN_AFTER_S`."""

    pair: NodePair
    fault: PeerFault
    since: float
    is_certain: bool

    @property
    def condition(self) -> Condition:
        if self.fault.loss:
            return Condition.PACKET_LOSS
        return Condition.PEERS_UNREACHABLE if self.fault.mtu is None else Condition.MTU_BLACK_HOLE

    @property
    def node_ids(self) -> tuple[str, str]:
        return self.pair.source.id, self.pair.target.id


def pair_issues(observed: Observations) -> Iterator[Finding]:
    """Yield the issues of broken paths. Reports are missing for a while after an election or a worker's start."""
    view, reports = observed.view, observed.peer_faults
    spec, nodes = cluster_spec(view), {node.id: node for node in view.all(NODES)}
    present = {node.id: node for node in nodes.values() if _is_present(node)}
    paths = list(_broken_paths(present, reports, spec, observed.now))
    # An issue about one node may rest on the report of any other node, so no issue ends while a report is missing.
    is_complete = all(node.id in reports for node in present.values() if _sends_reports(node))
    for condition in (Condition.PEERS_UNREACHABLE, Condition.MTU_BLACK_HOLE, Condition.PACKET_LOSS):
        yield from (Undecided(node_id, condition) for node_id in nodes if not is_complete or node_id not in present)
        for group in _connected([path for path in paths if path.condition is condition]):
            node = nodes[_most_affected(group)]
            if certain := [path for path in group if path.is_certain]:
                yield _issue(condition, node, certain, spec)
            else:
                yield Undecided(node.id, condition)


def _sends_reports(node: Node) -> bool:
    return not node.description.is_outdated and not RUNTIME_CAPABILITIES.isdisjoint(node.description.capabilities)


def _is_present(node: Node) -> bool:
    return not node.is_down and not node.is_away_for_reboot and not node.is_off_mesh


def _broken_paths(
    present: Mapping[str, Node], reports: Mapping[str, FaultReport], spec: ClusterSpec, now: float
) -> Iterator[_BrokenPath]:
    for node_id, report in reports.items():
        for fault in report.faults:
            source, target = present.get(node_id), present.get(fault.node_id)
            if source is None or target is None or source is target:
                continue
            reported_at = now - report.age_s
            # A node's row changes when it joins, comes back or restarts; a fault counts only from the latest such
            # change.
            while_up_s = min(fault.duration_s, reported_at - max(source.updated_at, target.updated_at))
            is_certain = while_up_s >= BROKEN_AFTER_S and not (source.is_restarting or target.is_restarting)
            pair = NodePair.between_data_addresses(source, target, spec)
            yield _BrokenPath(pair, fault, reported_at - fault.duration_s, is_certain)


def _connected(paths: Sequence[_BrokenPath]) -> Iterator[list[_BrokenPath]]:
    """Yield the groups of paths that are connected through shared nodes."""
    by_node: dict[str, list[_BrokenPath]] = {}
    for path in paths:
        for node_id in path.node_ids:
            by_node.setdefault(node_id, []).append(path)
    while by_node:
        group, pending = [], [next(iter(by_node))]
        while pending:
            node_id = pending.pop()
            for path in by_node.pop(node_id, ()):
                pending += path.node_ids
                if path.pair.source.id == node_id:
                    group.append(path)
        yield group


def _most_affected(group: Sequence[_BrokenPath]) -> str:
    """Return the node that is in the most broken paths.

    In a tie, prefer the node that does not respond, since its port may be closed.
    """
    counts = Counter(node_id for path in group for node_id in path.node_ids)
    as_target = Counter(path.pair.target.id for path in group)
    return max(counts, key=lambda node_id: (counts[node_id], as_target[node_id], node_id))


def _issue(condition: Condition, node: Node, paths: Sequence[_BrokenPath], spec: ClusterSpec) -> ClusterIssue:
    name = node.name or node.id
    own = [path for path in paths if node.id in path.node_ids] or paths
    example = min(own, key=lambda path: (path.fault.blocked_overlays, path.pair.target is not node, path.pair.names))
    peers = sorted({other for path in own for other in path.pair.names} - {name}) or [name]
    listed = ", ".join(peers[:_MAX_NAMES]) + (f" and {len(peers) - _MAX_NAMES} more" if peers[_MAX_NAMES:] else "")
    if example.fault.blocked_overlays:
        severity, summary = Severity.CRITICAL, f"cannot exchange overlay traffic with {listed}"
        cause, fix = explain_blocked_overlays(example.pair, example.fault.blocked_overlays, spec)
    elif example.fault.loss:
        severity, summary = Severity.WARNING, f"has a lossy link to {listed}"
        cause, fix = explain_loss(example.pair, example.fault.loss)
    elif example.fault.mtu is None:
        severity, summary = Severity.CRITICAL, f"is cut off from {listed}"
        cause, fix = explain_unreachable(example.pair, spec)
    else:
        severity, summary = Severity.WARNING, f"cannot exchange full-size packets with {listed}"
        cause, fix = explain_black_hole(example.pair, example.fault.mtu)
    if len(own) < len(paths):
        cause += "; pairs of other nodes are broken too"
    found = IssueAdvice(cause, f"{fix}; then check with `swarmpy node ping`")
    return new_issue(condition, node, summary, found, severity, since=min(path.since for path in own))
