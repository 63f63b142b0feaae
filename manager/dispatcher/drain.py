"""Cluster-wide progress of connection draining: when may a task get its stop signal? Pure.

Every node balances load, so a task's own node cannot tell that alone. "No connections now" is not enough either, since
a node that has not yet heard of the stop may open another one. Two facts are needed from every node: that it has
applied the change that withdrew the task, and that it has no connections left to it. Each reports them together, as an
endpoints revision and a set of busy tasks. Here the task T on node A is withdrawn at revision 50:

    report                A    B          C    lowest revision   T is busy   A's worker
    (before)              49   49         49   49                no          waits: any node may still choose T
    A: 50                 50   49         49   49                no          waits
    B: 50, busy with T    50   50, busy   49   49                yes         waits
    C: 50                 50   50, busy   50   50                yes         waits for B's request to finish
    B: 50                 50   50         50   50                no          signals T

The lowest revision is a watermark: one number confirms the withdrawal of every task up to it, however many are being
stopped. A node that is DOWN leaves the minimum, and the drain timeout ends the wait for one that is merely slow.

Connections that pass through no load balancer, such as those on an overlay network, are seen only by the task's node.
It starts to count them once the watermark has passed (`worker/task/draining.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable


class AppliedRevisionTracker:
    """Tracks the endpoints revision that each live node's data plane has applied.

    `min_revision` is the minimum over those nodes. With no nodes it is `target`, the current revision, since nothing
    could still be sending connections.
    """

    def __init__(self) -> None:
        self._applied: dict[str, int] = {}
        self._node_counts: Counter[int] = Counter()
        self._busy_by_node: dict[str, frozenset[str]] = {}
        self._busy: Counter[str] = Counter()

    def report(self, node_id: str, revision: int, busy: Iterable[str]) -> set[str]:
        """Record a node's applied revision and busy tasks; return the tasks whose `is_busy` result may have changed."""
        self._set_revision(node_id, revision)
        return self._replace_busy(node_id, frozenset(busy))

    def remove(self, node_id: str) -> set[str]:
        """Remove a node that is DOWN or gone, so that it no longer delays draining."""
        self._set_revision(node_id, None)
        return self._replace_busy(node_id, frozenset())

    def min_revision(self, target: int) -> int:
        """Return the endpoints revision that all nodes have applied. Tasks withdrawn up to it get
        no new connections.
        """
        return min(self._node_counts, default=target)

    def is_busy(self, task_id: str) -> bool:
        """Return whether any node's load balancer still has connections to a task that is being drained."""
        return self._busy[task_id] > 0

    def _set_revision(self, node_id: str, revision: int | None) -> None:
        """Set a node's applied revision, or remove it with None.

        Nodes are counted by revision, which makes the minimum cheap to find: only a few revisions are in use at a time.
        """
        before = self._applied.pop(node_id, None)
        if before is not None:
            self._node_counts[before] -= 1
            if not self._node_counts[before]:
                del self._node_counts[before]
        if revision is not None:
            self._applied[node_id] = revision
            self._node_counts[revision] += 1

    def _replace_busy(self, node_id: str, busy: frozenset[str]) -> set[str]:
        before = self._busy_by_node.pop(node_id, frozenset())
        if busy:
            self._busy_by_node[node_id] = busy
        for task_id in busy - before:
            self._busy[task_id] += 1
        for task_id in before - busy:
            self._busy[task_id] -= 1
            if not self._busy[task_id]:
                del self._busy[task_id]
        return set(busy ^ before)
