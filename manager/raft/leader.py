"""The leader role: accepts proposals, advances the commit index (Raft paper, 5.3 and 5.4.2) and serves read indexes."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.raft import confchange
from swarmpy.manager.raft.member import RaftMemberState, RoleTransition
from swarmpy.manager.raft.read_rounds import ReadIndexTracker
from swarmpy.manager.raft.replication import LogReplicator
from swarmpy.manager.raft.types import (
    NO_MEMBER,
    Entry,
    EntryKind,
    MembershipChangeEntry,
    Message,
    MessageKind,
    PeerStatus,
    RaftRole,
    ReadIndexResult,
)


class Leader:
    """The leader role for one term. Creating it appends the term's NOOP entry.

    Attributes:
        noop_index: the index of that entry. Committing it also commits all entries of earlier terms.
        transferee: the target of the leadership transfer in progress, or 0.
    """

    role: Final = RaftRole.LEADER

    def __init__(self, member: RaftMemberState) -> None:
        self._member = member
        self._replication = LogReplicator(member)
        self._reads = ReadIndexTracker(member.id, member.config.max_reads)
        self._uncommitted_bytes = 0
        self._ticks = self._transfer_ticks = 0
        self.transferee = NO_MEMBER
        self.noop_index = self._append(EntryKind.NOOP, b"")
        # The inherited log may hold unapplied membership changes, so allow no new change until that log is applied.
        self._conf_index = self.noop_index

    @property
    def has_work(self) -> bool:
        """Whether `send_pending` may have something to send."""
        return self._replication.is_due or (self._reads.has_requests and self._knows_commit)

    @property
    def peers(self) -> tuple[PeerStatus, ...]:
        return self._replication.statuses()

    def tick(self) -> RoleTransition | None:
        config = self._member.config
        self._replication.tick()
        if config.check_quorum and not self._replication.hears_a_majority():
            return RoleTransition.STEP_DOWN
        self._ticks += 1
        if self._ticks % config.heartbeat_ticks == 0:
            self._replication.send_heartbeats(self._reads.context)
        if self.transferee != NO_MEMBER:
            self._transfer_ticks += 1
            if self._transfer_ticks >= config.election_ticks:
                self.transferee = NO_MEMBER
        self._leave_joint()
        return None

    def step(self, message: Message) -> RoleTransition | None:
        if message.kind is MessageKind.READ_INDEX:
            if not self._reads.add_request(message.sender, message.context):
                self._member.ignore("too many reads")
        elif not self._replication.has_peer(message.sender):
            self._member.ignore("unknown sender")
        elif message.kind is MessageKind.APPEND_RESPONSE:
            self._replication.mark_active(message)
            self._handle_append_response(message)
        elif message.kind is MessageKind.HEARTBEAT_RESPONSE:
            self._replication.mark_active(message)
            self._replication.heartbeat_answered(message)
            self._reads.record_ack(message.sender, message.context)
            self._hand_out_reads()
        else:
            self._member.ignore(f"{message.kind.name} to a leader")
        return None

    # Requests

    def propose(self, data: bytes) -> int:
        """Append an entry and return its index.

        The proposal is rejected during a leadership transfer, or if too much data is uncommitted.
        """
        self._check_no_transfer()
        waiting, limit = self._uncommitted_bytes, self._member.config.uncommitted_bytes
        if waiting and waiting + len(data) > limit:
            raise SwarmError(
                Code.RESOURCE_EXHAUSTED,
                f"{waiting} bytes of changes are waiting to be committed, the limit is {limit}: try again in a moment",
                retryable=True,
            )
        self._uncommitted_bytes += len(data)
        return self._append(EntryKind.NORMAL, data)

    def propose_conf_change(self, change: MembershipChangeEntry) -> int:
        """Validate and append a membership change, and return its index. Only one may be in progress at a time."""
        self._check_no_transfer()
        member = self._member
        if self._conf_index > member.applied:
            raise SwarmError(
                Code.FAILED_PRECONDITION,
                f"a membership change may be in progress at entry {self._conf_index}, and the last applied entry is "
                f"{member.applied}: try again in a moment",
                retryable=True,
            )
        confchange.apply(member.configuration, change)
        base = member.conf
        data = confchange.encode(MembershipChangeEntry(change.changes, change.transition, base))
        self._conf_index = self._append(EntryKind.CONF_CHANGE, data)
        return self._conf_index

    def request_read_index(self, context: bytes) -> None:
        """Queue a local read for the next heartbeat round."""
        if not self._reads.add_request(self._member.id, context):
            raise SwarmError(Code.UNAVAILABLE, "too many reads are pending: try again in a moment")

    def transfer(self, to: int) -> None:
        """Start transferring leadership to the voter `to`, first bringing its log up to date if necessary."""
        if to == self._member.id:
            raise precondition(f"member {to} is already the leader: choose another one")
        if to not in self._member.configuration.voters.ids:
            raise precondition(f"member {to} is not a voter and cannot become leader: choose a voting manager")
        if to == self.transferee:
            return
        self.transferee, self._transfer_ticks = to, 0
        if self._replication.has_all(to):
            self._send_timeout_now(to)
        else:
            self._replication.force_append(to)

    # Output and feedback

    def send_pending(self) -> None:
        """Send all pending messages, including a heartbeat round for queued reads."""
        if self._reads.has_requests and self._knows_commit:
            self._reads.start_round(self._member.commit)
            self._replication.send_heartbeats(self._reads.context)
            self._hand_out_reads()
        self._replication.send_pending()

    def stored(self) -> None:
        """Advance the commit index, if possible, after more of the local log was persisted."""
        self._maybe_commit()

    def applied(self, entries: tuple[Entry, ...]) -> None:
        """Record that `entries` were committed and applied, up to `RaftMemberState.applied`."""
        # Entries of earlier terms were never added to `_uncommitted_bytes`, so clamp it at 0, as etcd does.
        freed = sum(len(e.data) for e in entries if e.kind is EntryKind.NORMAL)
        self._uncommitted_bytes = max(0, self._uncommitted_bytes - freed)
        self._leave_joint()

    def members_changed(self) -> RoleTransition | None:
        """Switch to the new configuration, and step down if this member is no longer a voter (thesis, 4.2.2)."""
        member = self._member
        if not member.is_voter:
            return RoleTransition.STEP_DOWN
        self._replication.sync_members(max(member.log.last_index, 1))
        if self.transferee not in member.configuration.voters.ids:
            self.transferee = NO_MEMBER
        self._maybe_commit()
        self._hand_out_reads()
        return None

    def unreachable(self, member_id: int) -> None:
        self._replication.handle_unreachable(member_id)

    def snapshot_ended(self, member_id: int, *, ok: bool) -> None:
        self._replication.snapshot_ended(member_id, ok=ok)

    @property
    def _knows_commit(self) -> bool:
        """Whether this term's NOOP is committed. Only then is the commit index safe to use for reads."""
        return self._member.commit >= self.noop_index

    def _leave_joint(self) -> None:
        """Propose leaving the joint configuration if it has `auto_leave` set (Raft paper, 6)."""
        member = self._member
        if member.configuration.auto_leave and member.applied >= self._conf_index and self.transferee == NO_MEMBER:
            self.propose_conf_change(MembershipChangeEntry())

    def _append(self, kind: EntryKind, data: bytes) -> int:
        member = self._member
        index = member.log.last_index + 1
        member.log.append(Entry(member.term, index, kind, data))
        self._replication.is_due = True
        return index

    def _handle_append_response(self, message: Message) -> None:
        if message.reject:
            self._replication.handle_rejection(message)
            return
        if self._replication.accepted(message):
            self._maybe_commit()
        if message.sender == self.transferee and self._replication.has_all(self.transferee):
            self._send_timeout_now(self.transferee)

    def _maybe_commit(self) -> None:
        """Commit the highest index that a majority has stored, if that entry is from the current term (5.4.2)."""
        member = self._member
        index = member.configuration.voters.committed_index(self._replication.stored)
        if index > member.commit and member.log.term(index) == member.term:
            member.commit_to(index)
            self._replication.is_due = True

    def _hand_out_reads(self) -> None:
        member = self._member
        for index, request in self._reads.proven(member.configuration.voters):
            if request.asker == member.id:
                member.reads.append(ReadIndexResult(index, request.context))
            else:
                kind = MessageKind.READ_INDEX_RESPONSE
                member.send(Message(kind, member.id, request.asker, member.term, index=index, context=request.context))

    def _send_timeout_now(self, to: int) -> None:
        self._member.send(Message(MessageKind.TIMEOUT_NOW, self._member.id, to, self._member.term))

    def _check_no_transfer(self) -> None:
        if self.transferee != NO_MEMBER:
            raise SwarmError(
                Code.UNAVAILABLE,
                f"member {self._member.id} is transferring leadership to member {self.transferee}: try again in a "
                "moment",
            )
