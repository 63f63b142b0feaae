"""The follower role: accepts the leader's entries (Raft paper, 5.3) and starts an election after a timeout."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.manager.raft import election
from swarmpy.manager.raft.confchange import MembershipConfig
from swarmpy.manager.raft.member import RaftMemberState, RoleTransition
from swarmpy.manager.raft.types import (
    ABSTAINS,
    NO_MEMBER,
    Entry,
    Message,
    MessageKind,
    RaftRole,
    ReadIndexResult,
    SnapshotMark,
)


class Follower:
    """The follower role, which a member also has while it knows no leader."""

    role: Final = RaftRole.FOLLOWER

    def __init__(self, member: RaftMemberState) -> None:
        self._member = member

    def tick(self) -> RoleTransition | None:
        """Advance the election timer, and start an election when it expires. A sole voter starts one immediately."""
        member = self._member
        member.elapsed += 1
        if member.is_timed_out:
            member.leader_id = NO_MEMBER
        return RoleTransition.STAND if member.is_only_voter or member.is_timed_out else None

    def step(self, message: Message) -> RoleTransition | None:
        match message.kind:
            case MessageKind.APPEND | MessageKind.HEARTBEAT | MessageKind.SNAPSHOT:
                self._handle_leader_message(message)
            case MessageKind.TIMEOUT_NOW if self._member.leader_id in (NO_MEMBER, message.sender):
                return RoleTransition.STAND_FORCED
            case MessageKind.READ_INDEX_RESPONSE if self._member.leader_id == message.sender:
                self._member.reads.append(ReadIndexResult(message.index, message.context))
            case _:
                self._member.ignore(f"{message.kind.name} to a follower")
        return None

    def _handle_leader_message(self, message: Message) -> None:
        member = self._member
        if member.leader_id not in (NO_MEMBER, message.sender):
            member.ignore("second leader in one term")
            return
        member.leader_id, member.elapsed = message.sender, 0
        if message.kind is MessageKind.APPEND:
            self._handle_append(message)
        elif message.kind is MessageKind.HEARTBEAT:
            self._handle_heartbeat(message)
        else:
            self._restore(message)

    def _handle_append(self, message: Message) -> None:
        """Append the entries if the logs match at the preceding index; otherwise reject them (Raft paper, 5.3)."""
        member, log = self._member, self._member.log
        if not _are_in_order(message):
            member.ignore("entries out of order")
        elif self._contradicts_commit(message):
            member.vote = ABSTAINS  # a majority has lost entries; see "Lost entries" in DESIGN.md
        elif message.index < member.commit:
            # Committed entries are in every later leader's log, so the logs match at least this far.
            member.respond(message, MessageKind.APPEND_RESPONSE, index=member.commit)
        elif not log.matches(message.index, message.log_term):
            self._reject_append(message)
        else:
            self._accept_entries(message)

    def _contradicts_commit(self, message: Message) -> bool:
        """Return whether the leader has another entry in the place of a committed one."""
        member, log = self._member, self._member.log
        position = min(member.commit - message.index, len(message.entries))  # the last committed one in the message
        if position < 0 or message.index + position < log.first_index - 1:
            return False
        term = message.entries[position - 1].term if position else message.log_term
        return log.term(message.index + position) != term

    def _accept_entries(self, message: Message) -> None:
        member, log = self._member, self._member.log
        last = message.index + len(message.entries)
        new_entries: Sequence[Entry] = log.differing(message.entries)
        if new_entries:
            assert new_entries[0].index > member.commit, "committed entries are never replaced"
            log.replace_tail(new_entries)
        # Entries after `last` may come from another leader, so they cannot be committed yet.
        member.commit_to(min(message.commit, last))
        member.respond(message, MessageKind.APPEND_RESPONSE, index=last)

    def _reject_append(self, message: Message) -> None:
        """Reject an APPEND, and report the last entry at which the two logs may still match.

        With this hint, the leader can go back by whole terms instead of single entries (Raft paper, 5.3; thesis, 3.5).
        """
        member = self._member
        hint, hint_term = member.log.find_conflict_by_term(message.log_term, message.index)
        member.send(
            Message(
                MessageKind.APPEND_RESPONSE,
                member.id,
                message.sender,
                member.term,
                index=message.index,
                log_term=hint_term,
                reject=True,
                reject_index=hint,
            )
        )

    def _handle_heartbeat(self, message: Message) -> None:
        member = self._member
        if election.must_abstain(member, message):
            member.vote = ABSTAINS
            member.send(Message(MessageKind.HEARTBEAT_RESPONSE, member.id, message.sender, member.term, reject=True))
            return
        if member.abstains:
            member.vote = member.id  # it may have voted in this term before its loss, so it grants no other vote
        if message.commit > member.log.last_index:
            member.ignore("commit index beyond the log")
        elif self._matches_leader(message):
            member.commit_to(message.commit)
        member.respond(message, MessageKind.HEARTBEAT_RESPONSE, context=message.context)

    def _matches_leader(self, heartbeat: Message) -> bool:
        """Return whether the entries to commit are the leader's. A restored disk may have others in their place."""
        return heartbeat.log_term > 0 or self._member.log.last_term == heartbeat.term

    def _restore(self, message: Message) -> None:
        """Replace the log and state with the leader's snapshot (Raft paper, section 7).

        The snapshot is not needed if the log already contains the last entry that the snapshot covers.
        """
        member, mark = self._member, message.snapshot
        if mark is None or mark.term > message.term or (members := _snapshot_configuration(mark)) is None:
            member.ignore("invalid snapshot")
            return
        if mark.index > member.commit:
            if member.log.matches(mark.index, mark.term):
                member.commit_to(mark.index)
            else:
                member.log.restart(mark)
                member.commit = member.applied = mark.index
                member.configuration = members
                member.restored = mark
        member.respond(message, MessageKind.APPEND_RESPONSE, index=member.commit)


def _snapshot_configuration(mark: SnapshotMark) -> MembershipConfig | None:
    try:
        return MembershipConfig.from_conf_state(mark.conf)
    except SwarmError:
        return None


def _are_in_order(message: Message) -> bool:
    """Return whether the entries' indexes continue from the message's index and their terms are consistent."""
    index, term = message.index, message.log_term
    for entry in message.entries:
        index += 1
        if entry.index != index or not term <= entry.term <= message.term:
            return False
        term = entry.term
    return index >= len(message.entries)
