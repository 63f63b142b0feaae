"""Heartbeat deadlines and node failure detection. Pure: the time is an argument.

A node is down after three missed heartbeats. If most workers fall silent together, the network is the likely cause, and
every silent node gets fifteen. With a period of 2 s, a manager M and the workers A, B and C:

    last heartbeats                           down                  why
    A at 0                                    A at 6, SILENT        one node is never a partition
    A at 0, B at 2                            at 30, 32, NETWORK    two of three workers
    A at 0, B at 2, M at 2                    M at 32, NETWORK      a manager is not counted, but it waits as well
    A at 0, B at 2; B returns at 20           A at 30, SILENT       A may need longer to reconnect, but it is alone now
    A at 0, B at 4                            A at 6, SILENT        B has not missed a heartbeat by then
                                              B at 34, NETWORK      it fell silent before A was marked down
    A at 0, B at 10                           at 6, 16, SILENT      two separate failures

Only time under a leader counts. A new leader allows six heartbeats, because nodes have to find it first. It subtracts
the silence that earlier leaders have recorded, so that frequent elections cannot hide a dead node.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Set
from typing import Final, NamedTuple

from swarmpy.model.cluster.node import AbsenceCause
from swarmpy.model.workload.absence import MAX_MISSED_HEARTBEATS, MAX_MISSED_IN_PARTITION

OVERDUE_AFTER_PERIODS: Final = 1.25
MAX_MISSED_AFTER_FAILOVER: Final = 6
MIN_MISSED_AFTER_FAILOVER: Final = 2
"""The fewest periods that a new leader waits for a node, however long earlier leaders have waited. Two are enough
because a node without a session sends every manager a heartbeat in each period."""
MAX_TIMEOUT_FACTOR: Final = 8
TIMEOUT_FACTOR_RESET_S: Final = 600.0
"""A node's timeout extension is reset after this long without a timeout."""

MIN_PARTITIONED_WORKERS: Final = 2

RESTART_GRACE_S: Final = 60.0
"""How long a node may stay silent after its swarmpyd has announced a restart."""

MAX_HEARTBEATS_PER_SECOND: Final = 250
"""The cluster-wide limit on heartbeats. Receiving this many costs about 5% of a CPU core, and each is also
acknowledged."""


def heartbeat_period(nodes: int, configured_s: float) -> float:
    """Return the heartbeat period in seconds: the configured one, or longer in a very large cluster."""
    if nodes <= MAX_HEARTBEATS_PER_SECOND * max(1.0, configured_s):
        return configured_s
    return float(math.ceil(nodes / MAX_HEARTBEATS_PER_SECOND))


class _Expectation(NamedTuple):
    """The times that apply to a node's next heartbeat.

    Silence after `due_s` counts as a sign of a partition. For a planned restart, `due_s` is infinite.
    """

    heard_s: float
    period_s: float
    due_s: float
    deadline_s: float

    @property
    def is_restarting(self) -> bool:
        return self.due_s == math.inf

    def has_missed(self, periods: float, now_s: float) -> bool:
        return now_s >= self.due_s + periods * self.period_s


class HeartbeatTracker:
    """A heartbeat deadline for each node, in monotonic seconds.

    A node that returns after a timeout was overloaded rather than dead, and restarting its tasks adds load. Its timeout
    therefore doubles each time, up to eight times the normal one.

    Attributes:
        partitioned: the nodes that fell silent together with most workers and have not returned. A node that is marked
            down stays in the set until every node in the set is down.
    """

    def __init__(self, partitioned: Iterable[str] = ()) -> None:
        self._expected: dict[str, _Expectation] = {}
        self._timeouts: dict[str, tuple[int, float]] = {}  # by node: consecutive timeouts, and the time of the last
        self._just_down: dict[str, float] = {}  # by node: until when it counts toward a partition
        self.partitioned = set(partitioned)

    def __len__(self) -> int:
        """Return how many nodes have a deadline."""
        return len(self._expected)

    def __contains__(self, node_id: str) -> bool:
        return node_id in self._expected

    def record(self, node_id: str, now_s: float, period_s: float) -> None:
        """Record a heartbeat at `now_s` from a node that sends one every `period_s` seconds."""
        timeout_s = MAX_MISSED_HEARTBEATS * period_s * self._timeout_factor(node_id, now_s)
        self._expected[node_id] = _Expectation(now_s, period_s, now_s + period_s, now_s + timeout_s)
        self._just_down.pop(node_id, None)
        self.partitioned.discard(node_id)

    def expect_reconnect(self, node_id: str, now_s: float, period_s: float, silent_s: float = 0.0) -> None:
        """Give a node time to open a new session. Earlier leaders have already waited `silent_s` for it."""
        heard_s = now_s - silent_s
        deadline_s = heard_s + MAX_MISSED_AFTER_FAILOVER * period_s
        due_s = deadline_s - (MAX_MISSED_HEARTBEATS - 1) * period_s
        earliest_s = now_s + MIN_MISSED_AFTER_FAILOVER * period_s
        self._expected[node_id] = _Expectation(heard_s, period_s, due_s, max(deadline_s, earliest_s))

    def expect_first_heartbeat(self, node_id: str, now_s: float, period_s: float) -> None:
        """Set a long deadline for the first heartbeat of a node that returns from a partition.

        The node's handshake may time out on a busy leader, and the node then needs time to repeat it.
        """
        deadline_s = now_s + MAX_MISSED_IN_PARTITION * period_s
        self._expected[node_id] = _Expectation(now_s, period_s, deadline_s, deadline_s)

    def expect_restart(self, node_id: str, now_s: float, period_s: float, silent_s: float = 0.0) -> None:
        """Give a node the restart grace period, of which `silent_s` has passed under earlier leaders."""
        timeout_s = max(RESTART_GRACE_S - silent_s, MAX_MISSED_AFTER_FAILOVER * period_s)
        self._expected[node_id] = _Expectation(now_s - silent_s, period_s, math.inf, now_s + timeout_s)
        self.partitioned.discard(node_id)

    def postpone(self, start_s: float, end_s: float) -> None:
        """Do not count a span of time against any node, because this manager could not receive heartbeats."""
        for node_id, (heard_s, period_s, due_s, deadline_s) in self._expected.items():
            delay_s = max(0.0, end_s - max(start_s, heard_s))
            self._expected[node_id] = _Expectation(heard_s + delay_s, period_s, due_s + delay_s, deadline_s + delay_s)

    def forget(self, node_id: str) -> None:
        self._expected.pop(node_id, None)
        self._timeouts.pop(node_id, None)
        self._just_down.pop(node_id, None)
        self.partitioned.discard(node_id)

    def node_ids(self) -> list[str]:
        """Return the nodes that have a deadline."""
        return list(self._expected)

    def is_restarting(self, node_id: str) -> bool:
        return node_id in self._expected and self._expected[node_id].is_restarting

    def silences(self, now_s: float) -> dict[str, float]:
        """Return how many seconds each overdue node has been silent, so that a new leader can continue the count."""
        return {
            node_id: now_s - expected.heard_s
            for node_id, expected in self._expected.items()
            if now_s - expected.heard_s > OVERDUE_AFTER_PERIODS * expected.period_s
        }

    def check(self, now_s: float, managers: Container[str] = ()) -> dict[str, AbsenceCause]:
        """Update `partitioned`, and return the nodes that are past their deadline. Call it several times per period.

        The nodes' heartbeats are out of step by up to a period. While most workers have only just missed a heartbeat,
        no node is returned: either the heartbeats are late, or the next calls will find a partition.
        """
        self._just_down = {node_id: until_s for node_id, until_s in self._just_down.items() if now_s <= until_s}
        if self.partitioned.isdisjoint(self._expected):
            self.partitioned.clear()
        waiting = {
            node_id: row for node_id, row in self._expected.items() if now_s >= row.due_s or now_s >= row.deadline_s
        }
        if not waiting:
            return {}
        silent = {node_id for node_id, row in waiting.items() if row.has_missed(1, now_s)}
        silent |= self._just_down.keys() | self.partitioned
        is_partition = self._are_most_workers(silent, managers)
        if is_partition:
            self.partitioned = silent
        late = {node_id for node_id, row in waiting.items() if row.has_missed(OVERDUE_AFTER_PERIODS - 1, now_s)}
        suspected = silent | late if self._are_most_workers(silent | late, managers) else self.partitioned
        return {
            node_id: AbsenceCause.NETWORK if is_partition and node_id in silent else AbsenceCause.SILENT
            for node_id, row in waiting.items()
            if now_s >= row.deadline_s
            if node_id not in suspected or now_s >= row.heard_s + MAX_MISSED_IN_PARTITION * row.period_s
        }

    def pop_expired(self, now_s: float, managers: Container[str] = ()) -> dict[str, AbsenceCause]:
        """Return the result of `check`, and stop expecting heartbeats from those nodes."""
        expired = self.check(now_s, managers)
        for node_id in expired:
            expected = self._expected.pop(node_id)
            if not expected.is_restarting and node_id not in self.partitioned:
                self._just_down[node_id] = now_s + expected.period_s
                count, _ = self._timeouts.get(node_id, (0, 0.0))
                self._timeouts[node_id] = count + 1, now_s
        return expired

    def _are_most_workers(self, silent: Set[str], managers: Container[str]) -> bool:
        """Return whether most workers are silent.

        Workers that are restarting, or were already down, are not counted.
        """
        count = sum(node_id not in managers for node_id in silent)
        return count >= MIN_PARTITIONED_WORKERS and count > sum(
            node_id not in silent and node_id not in managers and not expected.is_restarting
            for node_id, expected in self._expected.items()
        )

    def _timeout_factor(self, node_id: str, now_s: float) -> int:
        """Return the factor by which a node's timeout is extended."""
        if node_id not in self._timeouts:
            return 1
        count, last_s = self._timeouts[node_id]
        if now_s - last_s > TIMEOUT_FACTOR_RESET_S:
            del self._timeouts[node_id]
            return 1
        return min(MAX_TIMEOUT_FACTOR, 1 << count)
