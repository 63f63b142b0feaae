"""Heartbeat deadlines and node failure detection. Pure: the time is an argument."""

from __future__ import annotations

import heapq
from typing import Final

OVERDUE_AFTER_PERIODS: Final = 1.25
MAX_MISSED_HEARTBEATS: Final = 3
MAX_MISSED_AFTER_FAILOVER: Final = 6
MAX_TIMEOUT_FACTOR: Final = 8
TIMEOUT_FACTOR_RESET_S: Final = 600.0
"""A node's timeout extension is reset after this long without a timeout."""

MAX_MISSED_IN_PARTITION: Final = 15
"""Missed heartbeats tolerated when most nodes go silent at once; long enough for a network switch to reboot."""
MIN_PARTITIONED_NODES: Final = 3

RESTART_GRACE_S: Final = 60.0
"""How long a node may stay silent after its swarmpyd has announced a restart."""

MAX_HEARTBEATS_PER_SECOND: Final = 250
"""Cluster-wide limit; this rate costs about 5% of a CPU core."""


def heartbeat_period(nodes: int, configured_s: float) -> float:
    """Return the heartbeat period in seconds: the configured one, or longer in a very large cluster."""
    return max(configured_s, float(nodes // MAX_HEARTBEATS_PER_SECOND))


class HeartbeatTracker:
    """A heartbeat deadline for each node, in monotonic seconds.

    Heartbeats are cheap because the heap is updated lazily.

    A node that returns after a timeout was overloaded rather than dead, and restarting its tasks adds load. Its timeout
    therefore doubles each time, up to eight times the normal one.

    If more than half of all nodes go silent at once, they are probably partitioned from this manager and still running,
    so they get extra time. Marking them down would move all tasks to the few remaining nodes, and stop the healthy
    originals once the partition heals.

    Attributes:
        partitioned: the number of nodes presumed partitioned as of the last `pop_expired` call; 0 if none.
    """

    def __init__(self) -> None:
        self._deadlines: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self._queued: dict[str, float] = {}  # by node: the time of its one valid heap entry
        self._timeouts: dict[str, tuple[int, float]] = {}  # by node: consecutive timeouts, and the time of the last
        self._last_heartbeats: dict[
            str, tuple[float, float]
        ] = {}  # by node: time of the last heartbeat, and its period
        self.partitioned = 0

    def __len__(self) -> int:
        """Return how many nodes have a deadline."""
        return len(self._deadlines)

    def record(self, node_id: str, now_s: float, period_s: float, *, grace: int = MAX_MISSED_HEARTBEATS) -> None:
        """Record a heartbeat at `now_s` from a node that sends one every `period_s` seconds."""
        self._last_heartbeats[node_id] = now_s, period_s
        self._set_deadline(now_s + period_s * grace * self._timeout_factor(node_id, now_s), node_id)

    def expect_restart(self, node_id: str, now_s: float, period_s: float) -> None:
        """Give a node the restart grace period. Its silence is planned, so it is no sign of overload or a partition."""
        self._last_heartbeats.pop(node_id, None)
        self._set_deadline(now_s + max(RESTART_GRACE_S, MAX_MISSED_AFTER_FAILOVER * period_s), node_id)

    def is_restarting(self, node_id: str) -> bool:
        return node_id in self._deadlines and node_id not in self._last_heartbeats

    def is_overdue(self, node_id: str, now_s: float) -> bool:
        """Return whether a node has missed its latest heartbeat, or is not expected to send any."""
        if node_id not in self._last_heartbeats:
            return True
        heartbeat_s, period_s = self._last_heartbeats[node_id]
        return now_s - heartbeat_s > OVERDUE_AFTER_PERIODS * period_s

    def _set_deadline(self, deadline_s: float, node_id: str) -> None:
        self._deadlines[node_id] = deadline_s
        queued = self._queued.get(node_id)
        if queued is None or deadline_s < queued:
            self._push(deadline_s, node_id)

    def _timeout_factor(self, node_id: str, now_s: float) -> int:
        """Return the factor by which a node's timeout is extended."""
        if node_id not in self._timeouts:
            return 1
        count, last_s = self._timeouts[node_id]
        if now_s - last_s > TIMEOUT_FACTOR_RESET_S:
            del self._timeouts[node_id]
            return 1
        return min(MAX_TIMEOUT_FACTOR, 1 << count)

    def node_ids(self) -> list[str]:
        """Return the nodes that have a deadline."""
        return list(self._deadlines)

    def forget(self, node_id: str) -> None:
        self._deadlines.pop(node_id, None)
        self._timeouts.pop(node_id, None)
        self._last_heartbeats.pop(node_id, None)

    def next_deadline_s(self) -> float | None:
        """Return the earliest time at which a node may expire; None if no node is tracked."""
        return self._heap[0][0] if self._heap else None

    def pop_expired(self, now_s: float) -> list[str]:
        """Return, and forget, the nodes whose deadline has passed."""
        due = []
        while self._heap and self._heap[0][0] <= now_s:
            queued, node_id = heapq.heappop(self._heap)
            if self._queued.get(node_id) != queued:
                continue
            del self._queued[node_id]
            deadline = self._deadlines.get(node_id)
            if deadline is not None and deadline > now_s:
                self._push(deadline, node_id)
            elif deadline is not None:
                due.append(node_id)
        if due or self.partitioned:
            self.partitioned = self._count_partitioned(now_s)
        return [node_id for node_id in due if not self._extend_if_partitioned(node_id, now_s)]

    def _count_partitioned(self, now_s: float) -> int:
        """Return how many nodes went silent at once if they are a majority and `MIN_PARTITIONED_NODES` or
        more; else 0.
        """
        late = sum(
            now_s - heartbeat_s >= (MAX_MISSED_HEARTBEATS - 1) * period_s
            for heartbeat_s, period_s in self._last_heartbeats.values()
        )
        return late if late >= MIN_PARTITIONED_NODES and late > len(self._last_heartbeats) / 2 else 0

    def _extend_if_partitioned(self, node_id: str, now_s: float) -> bool:
        """Extend an overdue node's deadline and return True if it seems partitioned; else record its timeout."""
        if self.is_restarting(node_id):
            del self._deadlines[node_id]
            return False
        heartbeat_s, period_s = self._last_heartbeats[node_id]
        last_s = heartbeat_s + MAX_MISSED_IN_PARTITION * period_s
        if self.partitioned and now_s < last_s:
            self._set_deadline(min(now_s + period_s, last_s), node_id)
            return True
        del self._deadlines[node_id], self._last_heartbeats[node_id]
        count, _ = self._timeouts.get(node_id, (0, 0.0))
        self._timeouts[node_id] = count + 1, now_s
        return False

    def _push(self, deadline_s: float, node_id: str) -> None:
        self._queued[node_id] = deadline_s
        heapq.heappush(self._heap, (deadline_s, node_id))
