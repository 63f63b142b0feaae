"""Construction of each `RaftWorkBatch` of the core, in the order that Raft's durability guarantees require."""

from __future__ import annotations

from typing import Final

from swarmpy.manager.raft.leader import Leader
from swarmpy.manager.raft.member import RaftMemberState
from swarmpy.manager.raft.types import (
    NO_MEMBER,
    Entry,
    LeadershipStatus,
    Message,
    MessageKind,
    PersistentRaftState,
    RaftWorkBatch,
)

# Messages that a leader may send before its own fsync, because they promise nothing about its stored state.
_SEND_BEFORE_SYNC: Final = frozenset(
    {
        MessageKind.APPEND,
        MessageKind.HEARTBEAT,
        MessageKind.SNAPSHOT,
        MessageKind.TIMEOUT_NOW,
        MessageKind.READ_INDEX_RESPONSE,
    }
)


class RaftWorkBatchBuilder:
    """Collects what a Raft member must store, send and apply into one `RaftWorkBatch` at a time.

    The `leader` argument of the methods is the member's `Leader` role, or None if the member is not the leader.

    Args:
        stored: the persisted hard state.
    """

    def __init__(self, member: RaftMemberState, stored: PersistentRaftState) -> None:
        self._member = member
        self._reported_hard_state = stored
        self._reported_leadership = (False, NO_MEMBER, 0)
        self._ready: RaftWorkBatch | None = None

    @property
    def is_superseded(self) -> bool:
        """Whether a snapshot arrived after the current work batch was built.

        Such a snapshot supersedes the batch's committed entries.
        """
        restored = self._member.restored
        return restored is not None and (self._ready is None or restored is not self._ready.snapshot)

    def has_ready(self, leader: Leader | None, *, hand_out: bool) -> bool:
        """Return whether `ready` may return work."""
        return (leader is not None and leader.has_work) or self._has_updates(leader, deliver_committed=hand_out)

    def ready(self, leader: Leader | None, *, hand_out: bool) -> RaftWorkBatch | None:
        """Return the next batch of work to store, send and apply, or None if there is none."""
        assert self._ready is None, "advance() comes before the next ready()"
        if leader is not None and leader.has_work:
            leader.send_pending()
        if not self._has_updates(leader, deliver_committed=hand_out):
            return None
        member = self._member
        hard, reported = member.hard_state, self._reported_hard_state
        is_vote_persisted = (hard.term, hard.vote) == (reported.term, reported.vote)
        entries = member.log.begin_storing()
        committed = self._committed() if hand_out and member.applied < member.commit else ()
        ahead, messages = self._split_outbox(is_vote_persisted) if member.outbox else ((), ())
        self._ready = RaftWorkBatch(
            hard_state=hard if hard != reported else None,
            entries=entries,
            must_sync=bool(entries) or not is_vote_persisted or member.restored is not None,
            messages=messages,
            committed=committed,
            leadership=self._leadership_change(leader, committed),
            ahead=ahead,
            snapshot=member.restored,
            reads=tuple(member.reads),
        )
        member.reads.clear()
        return self._ready

    def advance(self, leader: Leader | None) -> None:
        """Record that the last batch from `ready` was processed."""
        done, self._ready = self._ready, None
        assert done is not None, "ready() comes before advance()"
        member = self._member
        if done.hard_state is not None:
            self._reported_hard_state = done.hard_state
        if done.snapshot is not None:
            if member.snapshot.index < done.snapshot.index:
                member.snapshot = done.snapshot
            if member.restored is done.snapshot:
                member.restored = None
        if done.committed:
            member.applied = max(member.applied, done.committed[-1].index)
            if leader is not None:
                leader.applied(done.committed)
        if done.entries:
            member.log.end_storing()
            if leader is not None:
                leader.stored()

    def _has_updates(self, leader: Leader | None, *, deliver_committed: bool) -> bool:
        """Return whether there is work for a `RaftWorkBatch`, apart from messages that a leader has yet to build."""
        member = self._member
        return (
            bool(member.outbox or member.reads)
            or member.log.has_unstable_entries
            or (deliver_committed and member.applied < member.commit)
            or member.hard_state != self._reported_hard_state
            or member.restored is not None
            or self._leadership(leader, member.applied) != self._reported_leadership
        )

    def _committed(self) -> tuple[Entry, ...]:
        """Return the next entries to apply. They are already persisted, or will be by the same work batch."""
        member, config = self._member, self._member.config
        return member.log.slice(
            member.applied + 1, member.commit, max_entries=config.apply_entries, max_bytes=config.apply_bytes
        )

    def _split_outbox(self, is_vote_persisted: bool) -> tuple[tuple[Message, ...], tuple[Message, ...]]:
        """Split the outbox into the messages to send before the fsync, and those to send after it.

        All messages wait for the fsync if the term or the vote has not been persisted yet.
        """
        sent, self._member.outbox = self._member.outbox, []
        if not is_vote_persisted:
            return (), tuple(sent)
        return tuple(m for m in sent if m.kind in _SEND_BEFORE_SYNC), tuple(
            m for m in sent if m.kind not in _SEND_BEFORE_SYNC
        )

    def _leadership(self, leader: Leader | None, applied: int) -> tuple[bool, int, int]:
        """Return the (is_leader, leader_id, term) to report. A new leader is reported only once its NOOP is applied."""
        member = self._member
        if leader is not None:
            is_caught_up = applied >= leader.noop_index
            return (True, member.id, member.term) if is_caught_up else (False, NO_MEMBER, 0)
        return False, member.leader_id, member.term if member.leader_id else 0

    def _leadership_change(self, leader: Leader | None, committed: tuple[Entry, ...]) -> LeadershipStatus | None:
        now = self._leadership(leader, committed[-1].index if committed else self._member.applied)
        if now == self._reported_leadership:
            return None
        self._reported_leadership = now
        return LeadershipStatus(is_leader=now[0], term=self._member.term, leader_id=now[1])
