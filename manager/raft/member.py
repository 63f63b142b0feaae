"""The Raft state that all roles share: term, vote, log, membership and outgoing messages.

The roles (`follower`, `candidate`, `leader`) read and modify it. They never switch roles themselves; they return a
`RoleTransition`, which the core performs.
"""

from __future__ import annotations

import enum
from collections import Counter
from typing import Final

from swarmpy.manager.raft.confchange import MembershipConfig
from swarmpy.manager.raft.config import RaftCoreConfig, RandomNumberGenerator
from swarmpy.manager.raft.entries import EntryLog
from swarmpy.manager.raft.quorum import VoteResult
from swarmpy.manager.raft.types import (
    ABSTAINS,
    NO_MEMBER,
    ConfState,
    EntryKind,
    Message,
    MessageKind,
    PersistentRaftState,
    ReadIndexResult,
    SnapshotMark,
)


class RoleTransition(enum.Enum):
    """A role transition that a role requests from the core."""

    STAND = "stand"  # the election timeout expired
    STAND_FORCED = "stand forced"  # leadership transfer: skip the pre-vote and ignore leases
    WON = "won"  # a majority granted its (pre-)vote
    LOST = "lost"  # a majority rejected it
    STEP_DOWN = "step down"  # the leader lost its quorum or is no longer a voter


class RaftMemberState:
    """A member's Raft state, which is kept across role changes.

    Attributes:
        applied: the index of the last entry delivered for applying; membership changes up to it are in effect.
        elapsed: ticks since the last leader contact, granted vote or election start.
        outbox: messages to send, in order.
        reads: results of read index requests.
        restored: a snapshot from the leader that replaces the log and state, until its work batch is processed.
        snapshot: the latest stored snapshot.
        ignored: counts of ignored messages by reason.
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
        self.id: Final = member_id
        self.config: Final = config
        self.log: Final = log
        self._rng = rng
        self.term, self.vote, self.leader_id = hard_state.term, hard_state.vote, NO_MEMBER
        self.commit = min(max(hard_state.commit, applied), log.last_index)
        self.applied = applied
        self.configuration = MembershipConfig.from_conf_state(conf)
        self.snapshot = SnapshotMark(applied, log.term(applied), conf)
        self.outbox: list[Message] = []
        self.reads: list[ReadIndexResult] = []
        self.restored: SnapshotMark | None = None
        self.ignored: Counter[str] = Counter()
        self.restart_timer()

    @property
    def conf(self) -> ConfState:
        return self.configuration.to_conf_state()

    @property
    def is_voter(self) -> bool:
        """Whether this member is a voter, in either half of a joint configuration. Only voters may become leader."""
        return self.id in self.configuration.voters.ids

    @property
    def is_only_voter(self) -> bool:
        """Whether this Raft member's own vote is enough to win an election."""
        return self.configuration.voters.vote_result({self.id: True}) is VoteResult.WON and self.is_voter

    @property
    def abstains(self) -> bool:
        """Whether this member has lost entries, so that its vote could elect a leader without committed entries."""
        return self.vote == ABSTAINS

    @property
    def may_stand(self) -> bool:
        """Whether this member may start an election: it is a voter with no unapplied snapshot or membership change."""
        if not self.is_voter or self.abstains or self.restored is not None:
            return False
        unapplied = self.log.slice(self.applied + 1, self.commit)
        return not any(entry.kind is EntryKind.CONF_CHANGE for entry in unapplied)

    @property
    def has_lease(self) -> bool:
        """Whether the leader was heard from so recently that vote requests must be ignored (Raft thesis, 4.2.3)."""
        has_leader = self.leader_id != NO_MEMBER and self.elapsed < self.config.election_ticks
        return self.config.check_quorum and has_leader

    @property
    def is_timed_out(self) -> bool:
        return self.elapsed >= self._election_timeout_ticks

    def restart_timer(self) -> None:
        """Reset the election timer with a new random timeout, which makes split votes rare (5.2)."""
        self.elapsed = 0
        self._election_timeout_ticks = self._rng.randrange(self.config.election_ticks, 2 * self.config.election_ticks)

    @property
    def hard_state(self) -> PersistentRaftState:
        """The current term, vote and commit index."""
        return PersistentRaftState(self.term, self.vote, self.commit)

    def enter_term(self, term: int) -> None:
        """Move to `term`, clearing the vote if the term changes. An abstention stays."""
        if term != self.term:
            self.term, self.vote = term, ABSTAINS if self.abstains else NO_MEMBER

    def commit_to(self, index: int) -> None:
        """Raise the commit index to `index`, which must be in the local log."""
        assert index <= self.log.last_index, f"cannot commit entry {index}: the last one is {self.log.last_index}"
        self.commit = max(self.commit, index)

    def send(self, message: Message) -> None:
        self.outbox.append(message)

    def respond(self, message: Message, kind: MessageKind, *, index: int = 0, context: bytes = b"") -> None:
        """Queue a response to `message` with this member's term."""
        self.send(Message(kind, self.id, message.sender, self.term, index=index, context=context))

    def ignore(self, reason: str) -> None:
        """Count an ignored message under the reason `reason`."""
        self.ignored[reason] += 1
