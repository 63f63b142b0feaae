"""Log replication from the leader to its followers (5.3), by entries where possible and otherwise by snapshot.

Entries are not sent immediately. Messages are built when the core is asked for a `RaftWorkBatch`, so that all entries
since the previous batch are sent together.
"""

from __future__ import annotations

from swarmpy.manager.raft.config import RaftCoreConfig
from swarmpy.manager.raft.member import RaftMemberState
from swarmpy.manager.raft.progress import FollowerProgress, InflightAppendWindow
from swarmpy.manager.raft.quorum import VoteResult
from swarmpy.manager.raft.types import (
    Entry,
    Message,
    MessageKind,
    PeerStatus,
    ReplicationMode,
)


class LogReplicator:
    """A leader's replication state for all other members.

    Attributes:
        is_due: there may be something to send since the last `send_pending`.
    """

    def __init__(self, member: RaftMemberState) -> None:
        self._member = member
        self._peers: dict[int, FollowerProgress] = {}
        self.is_due = True
        self.sync_members(member.log.last_index + 1)

    def sync_members(self, next_index: int) -> None:
        """Track exactly the members of the current configuration. New ones are probed at `next_index`."""
        known, config = self._peers, self._member.config
        others = sorted(self._member.configuration.members - {self._member.id})
        self._peers = {i: known.get(i) or _new_peer(next_index, config) for i in others}
        self.is_due = True

    def has_peer(self, member_id: int) -> bool:
        return member_id in self._peers

    def stored(self, member_id: int) -> int | None:
        """Return the highest index that a member is known to have stored, or None for an unknown member."""
        if member_id == self._member.id:
            return self._member.log.stable_index
        peer = self._peers.get(member_id)
        return None if peer is None else peer.match

    def has_all(self, member_id: int) -> bool:
        """Return whether a member has the whole log, so that it can win an election."""
        return self.stored(member_id) == self._member.log.last_index

    def statuses(self) -> tuple[PeerStatus, ...]:
        """Return the status of every member, including this one, in order of id."""
        member, learners = self._member, self._member.configuration.learners
        found = {
            i: peer.status(i, is_learner=i in learners, active=self._is_active(peer)) for i, peer in self._peers.items()
        }
        if member.id in member.configuration.members:
            stable, last = member.log.stable_index, member.log.last_index
            is_learner = member.id in learners
            found[member.id] = PeerStatus(
                member.id, stable, last + 1, ReplicationMode.REPLICATE, is_learner, active=True
            )
        return tuple(found[i] for i in sorted(found))

    # Time

    def tick(self) -> None:
        for peer in self._peers.values():
            peer.silent_ticks += 1

    def hears_a_majority(self) -> bool:
        """Return whether a quorum of voters has responded within the last election timeout."""
        votes = {i: self._is_active(peer) for i, peer in self._peers.items()}
        votes[self._member.id] = True
        return self._member.configuration.voters.vote_result(votes) is VoteResult.WON

    def send_heartbeats(self, context: bytes) -> None:
        """Send a heartbeat to every peer, with the commit index capped at what that peer is known to have."""
        member = self._member
        for i, peer in self._peers.items():
            index, commit = peer.acknowledged, min(peer.match, member.commit)
            log_term = member.log.term(index) if index >= member.log.first_index - 1 else 0
            kind = MessageKind.HEARTBEAT
            member.send(Message(kind, member.id, i, member.term, log_term, index, commit, context=context))

    # Responses

    def mark_active(self, message: Message) -> None:
        """Record that the message's sender is alive."""
        self._peers[message.sender].silent_ticks = 0

    def heartbeat_answered(self, message: Message) -> None:
        """Handle a heartbeat response. If the peer lags, schedule an APPEND to find out where its log ends.

        The peer is reachable, so an earlier APPEND that is still unanswered was probably lost. Stop waiting for it.
        """
        peer = self._peers[message.sender]
        peer.is_paused, peer.has_lost_entries = False, message.reject
        if peer.has_lost_entries or peer.match < self._member.log.last_index or peer.state is ReplicationMode.PROBE:
            peer.needs_append = self.is_due = True

    def accepted(self, message: Message) -> bool:
        """Handle a successful APPEND_RESPONSE, and return whether the peer's match index advanced."""
        peer, log = self._peers[message.sender], self._member.log
        if message.index > log.last_index:
            self._member.ignore("acknowledges entries that the leader does not have")
            return False
        has_advanced = peer.advance(message.index)
        if has_advanced or peer.match == message.index:
            if peer.state is ReplicationMode.PROBE or (
                peer.state is ReplicationMode.SNAPSHOT and message.index + 1 >= log.first_index
            ):
                peer.become_replicate()
            elif peer.state is ReplicationMode.REPLICATE:
                peer.inflights.free(message.index)
        self.is_due = True
        return has_advanced

    def handle_rejection(self, message: Message) -> None:
        """Handle a rejecting APPEND_RESPONSE, skipping the terms in which the logs cannot match."""
        match_hint = message.reject_index
        if message.log_term > 0:
            match_hint, _ = self._member.log.find_conflict_by_term(message.log_term, match_hint)
        if self._peers[message.sender].maybe_decrement(message.index, match_hint):
            self.is_due = True
        else:
            self._member.ignore("stale rejection")

    def handle_unreachable(self, member_id: int) -> None:
        """Go back to probing a member after messages to it were lost."""
        peer = self._peers.get(member_id)
        if peer is not None and peer.state is ReplicationMode.REPLICATE:
            peer.become_probe()
            self.is_due = True

    def force_append(self, member_id: int) -> None:
        """Schedule an APPEND to a member without waiting for an outstanding probe."""
        peer = self._peers[member_id]
        peer.is_paused, peer.needs_append, self.is_due = False, True, True

    def snapshot_ended(self, member_id: int, *, ok: bool) -> None:
        """Handle the end of a snapshot transfer. Probing resumes with the member's next response."""
        peer = self._peers.get(member_id)
        if peer is None or peer.state is not ReplicationMode.SNAPSHOT:
            return
        if not ok:
            peer.pending_snapshot = 0
        peer.become_probe()
        peer.is_paused = True

    # Sending

    def send_pending(self) -> None:
        """Send all pending messages that flow control allows."""
        self.is_due = False
        for member_id, peer in self._peers.items():
            while self._send_once(member_id, peer):
                pass

    def _send_once(self, to: int, peer: FollowerProgress) -> bool:
        """Send at most one message, and return whether there may be more."""
        member, log = self._member, self._member.log
        if peer.state is ReplicationMode.SNAPSHOT:
            return False
        behind = peer.next <= log.last_index
        if not (peer.may_send_entries and (behind or peer.needs_append)) and not (
            peer.state is ReplicationMode.REPLICATE and (peer.needs_append or peer.wants_commit(member.commit))
        ):
            return False
        before = peer.next - 1
        if before < log.first_index - 1:
            self._send_snapshot(to, peer)
            return False
        entries: tuple[Entry, ...] = ()
        if behind and peer.may_send_entries:
            entries = log.slice(peer.next, log.last_index, max_bytes=member.config.max_message_bytes)
        member.send(
            Message(
                MessageKind.APPEND,
                member.id,
                to,
                member.term,
                log_term=log.term(before),
                index=before,
                commit=member.commit,
                entries=entries,
            )
        )
        peer.sent(len(entries), sum(len(entry.data) for entry in entries), member.commit)
        return bool(entries)

    def _send_snapshot(self, to: int, peer: FollowerProgress) -> None:
        """Send the latest snapshot, but only if the peer is active."""
        member = self._member
        assert member.snapshot.index >= member.log.first_index - 1, "the log is compacted up to a snapshot at most"
        if not self._is_active(peer):
            peer.needs_append = False
            return
        member.send(Message(MessageKind.SNAPSHOT, member.id, to, member.term, snapshot=member.snapshot))
        peer.become_snapshot(member.snapshot.index)

    def _is_active(self, peer: FollowerProgress) -> bool:
        return peer.silent_ticks < self._member.config.election_ticks


def _new_peer(next_index: int, config: RaftCoreConfig) -> FollowerProgress:
    return FollowerProgress(next_index, InflightAppendWindow(config.max_inflight, config.max_inflight_bytes))
