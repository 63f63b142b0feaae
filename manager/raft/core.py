"""The sans-IO Raft core. It takes ticks, messages and proposals, and outputs what to store, send and apply.

The design follows etcd: a `RaftWorkBatch` specifies the order (store, send, apply) and `advance()` confirms that it was
processed; only then does an entry count as stored. `member` holds the state shared by the roles `follower`, `candidate`
and `leader`, and `election` has the term and vote rules. This module performs the role transitions.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import TypeAlias

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft import confchange, election
from swarmpy.manager.raft.candidate import Candidate
from swarmpy.manager.raft.confchange import MembershipConfig
from swarmpy.manager.raft.config import RaftCoreConfig, RandomNumberGenerator
from swarmpy.manager.raft.entries import EntryLog
from swarmpy.manager.raft.follower import Follower
from swarmpy.manager.raft.leader import Leader
from swarmpy.manager.raft.member import RaftMemberState, RoleTransition
from swarmpy.manager.raft.ready import RaftWorkBatchBuilder
from swarmpy.manager.raft.types import (
    NO_MEMBER,
    ConfState,
    MembershipChangeEntry,
    Message,
    MessageKind,
    PeerStatus,
    PersistentRaftState,
    RaftRole,
    RaftWorkBatch,
    SnapshotMark,
)

__all__ = ["RaftCore", "RaftCoreConfig"]

RoleState: TypeAlias = Follower | Candidate | Leader


class RaftCore:
    """The Raft algorithm for one member. Between `ready()` and `advance()`, any method but `ready()` may be called.

    Args:
        member_id: this member's id; it need not be in the configuration yet.
        hard_state: the last persisted hard state.
        conf: the membership as of entry `applied`.
        log: the entries, all of them persisted.
        applied: the index of the last applied entry; at startup, that of the latest snapshot.
        config: timeouts and limits.
        rng: randomizes election timeouts.

    Raises:
        SwarmError: FAILED_PRECONDITION if `conf` is inconsistent.
    """

    def __init__(
        self,
        member_id: int,
        hard_state: PersistentRaftState,
        conf: ConfState,
        log: EntryLog,
        applied: int,
        config: RaftCoreConfig,
        rng: RandomNumberGenerator,
    ) -> None:
        self._member = RaftMemberState(member_id, hard_state, conf, log, applied, config, rng)
        self._role: RoleState = Follower(self._member)
        self._output = RaftWorkBatchBuilder(self._member, hard_state)

    @property
    def member_id(self) -> int:
        return self._member.id

    @property
    def term(self) -> int:
        return self._member.term

    @property
    def role(self) -> RaftRole:
        return self._role.role

    @property
    def leader_id(self) -> int:
        """The id of the known leader, or 0 if there is none."""
        return self._member.leader_id

    @property
    def commit_index(self) -> int:
        return self._member.commit

    @property
    def applied_index(self) -> int:
        """The index of the last committed entry that was handed out by `ready()` and confirmed by `advance()`."""
        return self._member.applied

    @property
    def hard_state(self) -> PersistentRaftState:
        """The current hard state, which may not be persisted yet."""
        return self._member.hard_state

    @property
    def conf(self) -> ConfState:
        """The membership as of the last applied change."""
        return self._member.conf

    @property
    def configuration(self) -> MembershipConfig:
        return self._member.configuration

    @property
    def log(self) -> EntryLog:
        """The in-memory log. Callers may read it, and compact it up to `snapshot`."""
        return self._member.log

    @property
    def snapshot(self) -> SnapshotMark:
        """The latest stored snapshot, which is sent to members that need compacted entries."""
        return self._member.snapshot

    @snapshot.setter
    def snapshot(self, mark: SnapshotMark) -> None:
        self._member.snapshot = mark

    @property
    def pending_snapshot(self) -> SnapshotMark | None:
        """A snapshot that was accepted from the leader but is not installed yet."""
        return self._member.restored

    @property
    def transferee(self) -> int:
        """The target of the leadership transfer in progress, or 0."""
        return leader.transferee if (leader := self._leader) else NO_MEMBER

    @property
    def ignored(self) -> Mapping[str, int]:
        """Counts of ignored messages by reason, for metrics."""
        return MappingProxyType(self._member.ignored)

    def peers(self) -> tuple[PeerStatus, ...]:
        """Return the replication status of each member, including this one. Empty unless this is the leader."""
        return leader.peers if (leader := self._leader) else ()

    def changes_abstention(self, message: Message) -> bool:
        """Return whether a message is a heartbeat that starts or ends an abstention, which has to be persisted."""
        member = self._member
        return message.kind is MessageKind.HEARTBEAT and election.must_abstain(member, message) != member.abstains

    # Time and messages

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        self._transition(self._role.tick())

    def step(self, message: Message) -> None:
        """Process a message from another member. Stale, duplicate and invalid messages have no effect.

        Pass a SNAPSHOT message only after its file has been stored.
        """
        member = self._member
        if not election.is_valid(member, message):
            member.ignore("not for this member")
            return
        if message.term > member.term:
            if election.is_blocked_by_lease(member, message):
                member.ignore("blocked by the leader lease")
                return
            if election.brings_its_term(message):
                self._become_follower(
                    message.term, message.sender if message.kind in election.LEADER_KINDS else NO_MEMBER
                )
        elif message.term < member.term:
            election.reject_stale_term(member, message)
            return
        if message.kind in election.ELECTION_KINDS and not self._leader:
            election.learn_commit(member, message)
            if isinstance(self._role, Candidate) and not member.may_stand:
                self._become_follower(member.term, NO_MEMBER)
        if message.kind in election.VOTE_RESPONSE_KINDS:
            election.vote(member, message)
            return
        if message.kind in election.LEADER_KINDS and isinstance(self._role, Candidate):
            self._become_follower(message.term, message.sender)
        self._transition(self._role.step(message))

    # Requests

    def campaign(self) -> None:
        """Start an election, beginning with a pre-vote. Does nothing on a leader or an ineligible member.

        A sole voter becomes leader immediately; its term, vote and NOOP are persisted together.
        """
        self._start_election(forced=False)

    def propose(self, data: bytes) -> int:
        """Append an entry and return its index.

        The entry is committed once it appears in `RaftWorkBatch.committed` with the current term.

        Raises:
            SwarmError: NOT_LEADER; UNAVAILABLE during a leadership transfer; RESOURCE_EXHAUSTED if too much is
                uncommitted.
        """
        return self._require_leader().propose(data)

    def propose_conf_change(self, change: MembershipChangeEntry) -> int:
        """Append a membership change and return its index. It takes effect when it is applied.

        Raises:
            SwarmError: NOT_LEADER; UNAVAILABLE during a leadership transfer; FAILED_PRECONDITION if the change is
                invalid, or (retryable) another one may be in progress.
        """
        return self._require_leader().propose_conf_change(change)

    def apply_conf_change(self, change: MembershipChangeEntry) -> ConfState:
        """Apply a committed membership change and return the new membership.

        Raises:
            SwarmError: FAILED_PRECONDITION if the change cannot be applied to the membership that it was made for.
        """
        member = self._member
        base = member.configuration if change.base == ConfState() else MembershipConfig.from_conf_state(change.base)
        changed = confchange.apply(base, change)
        if not self._output.is_superseded:
            assert member.configuration in (base, MembershipConfig()), (
                f"{change} is for {base}, not {member.configuration}"
            )
            member.configuration = changed
            if leader := self._leader:
                self._transition(leader.members_changed())
        return changed.to_conf_state()

    def read_index(self, context: bytes) -> None:
        """Request the log index that a linearizable read must wait for (Raft's ReadIndex).

        The result appears in `RaftWorkBatch.reads` with `context`. If the request is lost, the caller must repeat it.

        `context` must be unique to this request, even across restarts of this member.

        Raises:
            SwarmError: UNAVAILABLE if there is no leader.
        """
        member = self._member
        if leader := self._leader:
            leader.request_read_index(context)
        elif member.leader_id != NO_MEMBER:
            kind = MessageKind.READ_INDEX
            member.send(Message(kind, member.id, member.leader_id, member.term, context=context))
        else:
            raise SwarmError(
                Code.UNAVAILABLE,
                f"member {member.id} knows of no leader, so it cannot serve reads: try again in a moment",
            )

    def transfer(self, to: int) -> None:
        """Transfer leadership to the voter `to`. The transfer is aborted after one election timeout.

        Raises:
            SwarmError: NOT_LEADER; FAILED_PRECONDITION if `to` is already the leader or is not a voter.
        """
        self._require_leader().transfer(to)

    def resign(self) -> None:
        """Step down if this member is the leader."""
        if self._leader:
            self._become_follower(self._member.term, NO_MEMBER)

    def leader_lost(self) -> None:
        """Forget an unreachable leader until it is heard from again, so that votes can be granted immediately."""
        if isinstance(self._role, Follower):
            self._member.leader_id = NO_MEMBER

    def report_unreachable(self, member_id: int) -> None:
        """Report that messages to a member were lost."""
        if leader := self._leader:
            leader.unreachable(member_id)

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        """Report whether a snapshot's file and its SNAPSHOT message were delivered."""
        if leader := self._leader:
            leader.snapshot_ended(member_id, ok=ok)

    # Output

    def has_ready(self, *, hand_out: bool = True) -> bool:
        """Return whether `ready()` may return work."""
        return self._output.has_ready(self._leader, hand_out=hand_out)

    def ready(self, *, hand_out: bool = True) -> RaftWorkBatch | None:
        """Return the next batch of work, or None. Call `advance()` before asking for another.

        Args:
            hand_out: False withholds committed entries, for a state machine that is behind.
        """
        return self._output.ready(self._leader, hand_out=hand_out)

    def advance(self) -> None:
        """Confirm that the last batch from `ready()` was processed. The entries that it stored can now be committed."""
        self._output.advance(self._leader)

    # Roles

    @property
    def _leader(self) -> Leader | None:
        return self._role if isinstance(self._role, Leader) else None

    def _require_leader(self) -> Leader:
        """Return the `Leader` role, or raise NOT_LEADER."""
        if leader := self._leader:
            return leader
        leader_text = f"the leader is member {self.leader_id}" if self.leader_id else "there is no leader yet"
        raise SwarmError(
            Code.NOT_LEADER, f"member {self.member_id} is not the leader ({leader_text}): retry on the leader"
        )

    def _transition(self, transition: RoleTransition | None) -> None:
        match transition:
            case RoleTransition.STAND | RoleTransition.STAND_FORCED:
                self._start_election(forced=transition is RoleTransition.STAND_FORCED)
            case RoleTransition.WON:
                self._on_election_won()
            case RoleTransition.LOST | RoleTransition.STEP_DOWN:
                self._become_follower(self._member.term, NO_MEMBER)
            case None:
                pass

    def _become_follower(self, term: int, leader_id: int) -> None:
        self._member.enter_term(term)
        self._member.leader_id = leader_id
        self._member.restart_timer()
        self._role = Follower(self._member)

    def _start_election(self, *, forced: bool) -> None:
        """Start an election. `forced` skips the pre-vote, because the leader has asked this member to take over."""
        member = self._member
        if self._leader or not member.may_stand:
            return
        if member.config.pre_vote and not forced and not member.is_only_voter:
            member.leader_id = NO_MEMBER
            self._become_candidate(Candidate(member, pre=True))
        else:
            self._campaign(forced=forced)

    def _campaign(self, *, forced: bool) -> None:
        member = self._member
        member.enter_term(member.term + 1)
        member.vote, member.leader_id = member.id, NO_MEMBER
        self._become_candidate(Candidate(member, pre=False, forced=forced))

    def _become_candidate(self, candidate: Candidate) -> None:
        self._member.restart_timer()
        self._role = candidate
        candidate.request_votes()
        self._transition(candidate.result())

    def _on_election_won(self) -> None:
        if self._role.role is RaftRole.PRE_CANDIDATE:
            self._campaign(forced=False)
            return
        self._member.leader_id = self._member.id
        self._member.restart_timer()
        self._role = Leader(self._member)
