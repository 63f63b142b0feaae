"""Message handling common to all roles: term checks (Raft paper, 5.1), leader leases and voting.

Also the schedule of early elections, held when the leader's connection closes or a quorum may have just connected. The
real driver and the simulator share it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.manager.raft.member import RaftMemberState
from swarmpy.manager.raft.types import NO_MEMBER, Message, MessageKind

LEADER_KINDS: Final = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})
VOTE_RESPONSE_KINDS: Final = {
    MessageKind.VOTE: MessageKind.VOTE_RESPONSE,
    MessageKind.PRE_VOTE: MessageKind.PRE_VOTE_RESPONSE,
}
ELECTION_KINDS: Final = frozenset({*VOTE_RESPONSE_KINDS, *VOTE_RESPONSE_KINDS.values()})
MAX_TERM: Final = 2**62
"""Far above any reachable term; a message with a higher one is invalid."""

EARLY_ELECTION_JITTER_S: Final = 0.015
_DELAY_PER_RANK_S: Final = 0.04  # members with higher ids wait longer, so that lower ones can win first
_RETRY_DELAY_S: Final = 0.1
_FAST_ATTEMPTS: Final = 4  # election retries at a fixed interval; later retries back off, in case voters are slow
_MAX_ATTEMPTS: Final = 24


def is_valid(member: RaftMemberState, message: Message) -> bool:
    """Return whether a message is addressed to this member and has a plausible sender and term."""
    is_for_us = message.to == member.id and message.sender not in (NO_MEMBER, member.id)
    return is_for_us and 0 < message.term < MAX_TERM


def is_blocked_by_lease(member: RaftMemberState, message: Message) -> bool:
    """Return whether a vote request must be ignored because this member has a live leader (thesis, 4.2.3)."""
    return message.kind in VOTE_RESPONSE_KINDS and not message.forced and member.has_lease


def brings_its_term(message: Message) -> bool:
    """Return whether receiving this message, which has a higher term, makes a Raft member advance to that term.

    A pre-vote request, and a response that grants it, carry a term that may never start.
    """
    if message.kind is MessageKind.PRE_VOTE_RESPONSE:
        return message.reject
    return message.kind is not MessageKind.PRE_VOTE


def reject_stale_term(member: RaftMemberState, message: Message) -> None:
    """Reject a request with a lower term, which tells the sender the current term (5.1).

    Otherwise a member that returned with a higher term, and cannot win votes, could never rejoin. Its response to a
    heartbeat makes the leader step down. The member then takes part in the next election, which has a still higher
    term.
    """
    if message.kind in LEADER_KINDS:
        member.respond(message, MessageKind.APPEND_RESPONSE)
    elif message.kind in VOTE_RESPONSE_KINDS:
        _respond(member, message, granted=False)
    else:
        member.ignore("stale term")


def learn_commit(member: RaftMemberState, message: Message) -> None:
    """Take the commit index from a vote request or rejection, if the local log contains that entry.

    Without this, an election could deadlock: a candidate may need the vote of a member that was removed, or does not
    yet know that it is a voter. That member rejects the candidate because its own log is longer, but never campaigns
    itself.
    """
    if message.commit > member.commit and member.log.matches(message.commit, message.commit_term):
        member.commit_to(message.commit)


def vote(member: RaftMemberState, message: Message) -> None:
    """Respond to a vote or pre-vote request in the current term, or to a pre-vote request for a higher one.

    A member grants one vote per term, first come first served, and only to a candidate whose log is up to date (5.2,
    5.4.1). The candidate is not checked against the configuration: it may know of newer members, or be a promoted
    learner.
    """
    can_vote = (
        member.vote == message.sender
        or (member.vote == NO_MEMBER and member.leader_id == NO_MEMBER)
        or (message.kind is MessageKind.PRE_VOTE and message.term > member.term)
    )
    granted = can_vote and not member.abstains and member.log.is_behind(message.log_term, message.index)
    _respond(member, message, granted=granted)
    if granted and message.kind is MessageKind.VOTE:
        member.vote = message.sender
        member.restart_timer()


def must_abstain(member: RaftMemberState, heartbeat: Message) -> bool:
    """Return whether a member has to abstain from elections after this heartbeat. See "Lost entries" in DESIGN.md."""
    log, acknowledged = member.log, heartbeat.index
    if member.abstains:
        # A log that has an entry of the leader's term also has everything that earlier leaders have committed.
        return log.stable_index < acknowledged or log.term(log.stable_index) != heartbeat.term
    if acknowledged <= member.commit:
        return False
    return acknowledged > log.last_index or heartbeat.log_term not in (0, log.term(acknowledged))


def _respond(member: RaftMemberState, message: Message, *, granted: bool) -> None:
    """Send a vote response. A grant carries the requested term; a rejection, this member's term and commit index."""
    kind, to = VOTE_RESPONSE_KINDS[message.kind], message.sender
    if granted:
        member.send(Message(kind, member.id, to, message.term))
        return
    commit, commit_term = member.commit, member.log.term(member.commit)
    member.send(Message(kind, member.id, to, member.term, reject=True, commit=commit, commit_term=commit_term))


def campaign_delays_s(rank: int) -> Iterator[float]:
    """Yield the delay, without jitter, before each attempt to elect a leader ahead of the election timeout.

    The attempts end after about 25 s. From then on, only the regular election timeout starts an election.

    Args:
        rank: the number of voters with a lower id than this member's, excluding the lost leader.
    """
    yield rank * _DELAY_PER_RANK_S
    for attempt in range(1, _MAX_ATTEMPTS):
        yield max(1, attempt - _FAST_ATTEMPTS) * (_RETRY_DELAY_S + rank * _DELAY_PER_RANK_S)
