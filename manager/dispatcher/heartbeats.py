"""Heartbeat deadlines and node failure detection. Pure: the time is an argument."""

from __future__ import annotations

import heapq
from typing import Final

MISSED_BEATS: Final = 3
MISSED_BEATS_AFTER_TAKEOVER: Final = 6
MOST_PATIENCE: Final = 8
FORGIVEN_AFTER_S: Final = 600.0
"""A node's timeout extension is reset after this long without a timeout."""

MISSED_BEATS_TOGETHER: Final = 15
"""Missed heartbeats tolerated when most nodes go silent at once; long enough for a network switch to reboot."""
FEWEST_TOGETHER: Final = 3

MOST_BEATS_A_SECOND: Final = 250
"""Cluster-wide limit; this rate costs about 5% of a CPU core."""


def period_for(nodes: int, wanted_s: float) -> float:
    """Return the heartbeat period in seconds: the configured one, or longer in a very large cluster."""
    return max(wanted_s, float(nodes // MOST_BEATS_A_SECOND))


class Heartbeats:
    """A heartbeat deadline for each node, in monotonic seconds.

    Heartbeats are cheap because the heap is updated lazily.

    A node that returns after a timeout was overloaded rather than dead, and restarting its tasks adds load. Its timeout
    therefore doubles each time, up to eight times the normal one.

    If more than half of all nodes go silent at once, they are probably partitioned from this manager and still running,
    so they get extra time. Marking them down would move all tasks to the few remaining nodes, and stop the healthy
    originals once the partition heals.

    Attributes:
        cut_off: the number of nodes presumed partitioned as of the last `expired` call; 0 if none.
    """

    def __init__(self) -> None:
        self._deadlines: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self._queued: dict[str, float] = {}  # by node: the time of its one valid heap entry
        self._silences: dict[str, tuple[int, float]] = {}  # by node: consecutive timeouts, and the time of the last
        self._heard: dict[str, tuple[float, float]] = {}  # by node: time of the last heartbeat, and its period
        self.cut_off = 0

    def __len__(self) -> int:
        """Return how many nodes have a deadline."""
        return len(self._deadlines)

    def beat(self, node_id: str, now_s: float, period_s: float, *, grace: int = MISSED_BEATS) -> None:
        """Record a heartbeat at `now_s` from a node that sends one every `period_s` seconds."""
        self._heard[node_id] = now_s, period_s
        self._wait_until(now_s + period_s * grace * self._patience(node_id, now_s), node_id)

    def _wait_until(self, deadline_s: float, node_id: str) -> None:
        self._deadlines[node_id] = deadline_s
        queued = self._queued.get(node_id)
        if queued is None or deadline_s < queued:
            self._push(deadline_s, node_id)

    def _patience(self, node_id: str, now_s: float) -> int:
        """Return the factor by which a node's timeout is extended."""
        if node_id not in self._silences:
            return 1
        count, last_s = self._silences[node_id]
        if now_s - last_s > FORGIVEN_AFTER_S:
            del self._silences[node_id]
            return 1
        return min(MOST_PATIENCE, 1 << count)

    def watched(self) -> list[str]:
        """Return the nodes that have a deadline."""
        return list(self._deadlines)

    def forget(self, node_id: str) -> None:
        self._deadlines.pop(node_id, None)
        self._silences.pop(node_id, None)
        self._heard.pop(node_id, None)

    def next_deadline_s(self) -> float | None:
        """Return the earliest time at which a node may expire; None if no node is tracked."""
        return self._heap[0][0] if self._heap else None

    def expired(self, now_s: float) -> list[str]:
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
        if due or self.cut_off:
            self.cut_off = self._cut_off(now_s)
        return [node_id for node_id in due if not self._is_spared(node_id, now_s)]

    def _cut_off(self, now_s: float) -> int:
        """Return how many nodes went silent at once if they are a majority and `FEWEST_TOGETHER` or more; else 0."""
        late = sum(now_s - heard_s >= (MISSED_BEATS - 1) * period_s for heard_s, period_s in self._heard.values())
        return late if late >= FEWEST_TOGETHER and late > len(self._heard) / 2 else 0

    def _is_spared(self, node_id: str, now_s: float) -> bool:
        """Extend an overdue node's deadline and return True if it seems partitioned; else record its timeout."""
        heard_s, period_s = self._heard[node_id]
        last_s = heard_s + MISSED_BEATS_TOGETHER * period_s
        if self.cut_off and now_s < last_s:
            self._wait_until(min(now_s + period_s, last_s), node_id)
            return True
        del self._deadlines[node_id], self._heard[node_id]
        count, _ = self._silences.get(node_id, (0, 0.0))
        self._silences[node_id] = count + 1, now_s
        return False

    def _push(self, deadline_s: float, node_id: str) -> None:
        self._queued[node_id] = deadline_s
        heapq.heappush(self._heap, (deadline_s, node_id))
