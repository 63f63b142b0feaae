"""The leader's replication progress and flow control for each follower.

In PROBE, the leader sends one message at a time until it finds where the logs match. In REPLICATE, it pipelines
messages up to the in-flight limits. In SNAPSHOT, it sends nothing until the transfer's result is reported.
"""

from __future__ import annotations

from collections import deque

import msgspec

from swarmpy.manager.raft.types import PeerStatus, ReplicationMode


class InflightAppendWindow:
    """The window of unacknowledged APPENDs with entries, oldest first.

    Args:
        max_messages: the max number of messages.
        max_bytes: no more messages are sent once their entries reach this size.
    """

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._max_messages, self._max_bytes = max_messages, max_bytes
        self._sent: deque[tuple[int, int]] = deque()  # last index and bytes
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def is_full(self) -> bool:
        return len(self._sent) >= self._max_messages or self._bytes >= self._max_bytes

    def add(self, last_index: int, size_bytes: int) -> None:
        """Record an APPEND that ends with entry `last_index`."""
        self._sent.append((last_index, size_bytes))
        self._bytes += size_bytes

    def free(self, index: int) -> None:
        """Release the messages acknowledged up to `index`."""
        while self._sent and self._sent[0][0] <= index:
            self._bytes -= self._sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self._bytes = 0


class FollowerProgress:
    """The leader's replication state for one follower.

    Attributes:
        match: the highest index known to be replicated on the follower.
        acknowledged: the highest value that `match` has had.
        has_lost_entries: the follower reports that it lacks entries that it has acknowledged.
        next: the next index to send; `match < next`.
        is_paused: a probe is unanswered, and no heartbeat response has arrived since.
        needs_append: send an APPEND even without entries, to learn the follower's position.
        sent_commit: the highest commit index sent.
        pending_snapshot: the index of the snapshot being sent.
        silent_ticks: ticks since the last response.
    """

    def __init__(self, next_index: int, inflights: InflightAppendWindow) -> None:
        self.match, self.next = 0, next_index
        self.acknowledged, self.has_lost_entries = 0, False
        self.state = ReplicationMode.PROBE
        self.inflights = inflights
        self.is_paused = self.needs_append = False
        self.sent_commit = self.pending_snapshot = 0
        self.silent_ticks = 0

    @property
    def may_send_entries(self) -> bool:
        if self.state is ReplicationMode.REPLICATE:
            return not self.inflights.is_full
        return self.state is ReplicationMode.PROBE and not self.is_paused

    def wants_commit(self, commit: int) -> bool:
        """Return whether the commit index `commit` would let the follower commit more of the entries sent to it."""
        return (
            self.state is ReplicationMode.REPLICATE and commit > self.sent_commit and self.sent_commit < self.next - 1
        )

    def sent(self, count: int, size_bytes: int, commit: int) -> None:
        """Record that an APPEND with `count` entries from `next` on was sent."""
        if self.state is ReplicationMode.PROBE:
            self.is_paused = True
        elif count:
            self.next += count
            self.inflights.add(self.next - 1, size_bytes)
        self.needs_append = False
        self.sent_commit = commit

    def become_probe(self) -> None:
        """Enter the PROBE state, starting after `match` or after the snapshot that was sent."""
        behind = self.pending_snapshot if self.state is ReplicationMode.SNAPSHOT else 0
        self._reset_state(ReplicationMode.PROBE, max(self.match, behind) + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        self._reset_state(ReplicationMode.REPLICATE, self.match + 1)

    def become_snapshot(self, index: int) -> None:
        """Enter the SNAPSHOT state while the snapshot at `index` is sent."""
        self._reset_state(ReplicationMode.SNAPSHOT, index + 1)
        self.pending_snapshot = index

    def advance(self, index: int) -> bool:
        """Record an acknowledgement up to `index`, and return whether `match` advanced."""
        if index <= self.match:
            return False
        self.match, self.acknowledged = index, max(self.acknowledged, index)
        self.next = max(self.next, index + 1)
        self.is_paused = False
        return True

    def maybe_decrement(self, rejected: int, match_hint: int) -> bool:
        """Lower `next` after the follower rejected the index `rejected`. Return False if the rejection is stale.

        `match_hint` is the last index at which the two logs may still match.
        """
        if self.state is ReplicationMode.SNAPSHOT:
            return False
        if rejected <= self.match:
            if not self.has_lost_entries:
                return False
            self.match = 0
            self._reset_state(ReplicationMode.PROBE, rejected + 1)
        if self.state is ReplicationMode.REPLICATE:
            if rejected >= self.next:
                return False
            self.become_probe()
        elif rejected != self.next - 1:
            return False
        else:
            self.next = max(min(rejected, match_hint + 1), self.match + 1)
            self.sent_commit = min(self.sent_commit, self.next - 1)
            self.is_paused = False
        self.needs_append = True
        return True

    def status(self, member_id: int, *, is_learner: bool, active: bool) -> PeerStatus:
        active = active and not self.has_lost_entries
        return PeerStatus(member_id, self.match, self.next, self.state, is_learner, active, self.silent_ticks)

    def _reset_state(self, state: ReplicationMode, next_index: int) -> None:
        self.state, self.next = state, next_index
        self.pending_snapshot = 0
        self.is_paused = self.needs_append = False
        self.inflights.clear()


def with_silent_time(peer: PeerStatus, tick_s: float) -> PeerStatus:
    """Return the status with `silent_s` computed from `silent_ticks`."""
    return msgspec.structs.replace(peer, silent_s=peer.silent_ticks * tick_s)
