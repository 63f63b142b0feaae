"""The text format of Raft messages, entries and membership changes in scenario files."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from swarmpy.manager.raft import confchange
from swarmpy.manager.raft.confchange import MembershipConfig
from swarmpy.manager.raft.config import RaftCoreConfig
from swarmpy.manager.raft.entries import EntryLog
from swarmpy.manager.raft.member import RaftMemberState
from swarmpy.manager.raft.replication import LogReplicator
from swarmpy.manager.raft.types import (
    ConfState,
    Entry,
    EntryKind,
    JointConsensusMode,
    MemberChange,
    MemberChangeKind,
    MembershipChangeEntry,
    Message,
    MessageKind,
    PeerStatus,
    PersistentRaftState,
    SnapshotMark,
)

KINDS = {
    "v": MemberChangeKind.ADD_VOTER,
    "l": MemberChangeKind.ADD_LEARNER,
    "r": MemberChangeKind.REMOVE,
    "u": MemberChangeKind.UPDATE,
}
LETTERS = {kind: letter for letter, kind in KINDS.items()}
TRANSITIONS = {
    "auto": JointConsensusMode.AUTO,
    "implicit": JointConsensusMode.JOINT_IMPLICIT,
    "explicit": JointConsensusMode.JOINT_EXPLICIT,
}
VOTE_RESPONSES = (MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE)


def parse_changes(words: list[str]) -> tuple[MemberChange, ...]:
    """Parse changes such as `v3` (add voter 3), `l3` (make it a learner), `r3` (remove) and `u3` (update)."""
    return tuple(MemberChange(KINDS[word[0]], int(word[1:])) for word in words)


def conf_text(conf: ConfState) -> str:
    return str(MembershipConfig.from_conf_state(conf))


def change_text(change: MembershipChangeEntry) -> str:
    if confchange.leaves_joint(change):
        return "leave-joint"
    words = [f"{LETTERS[c.kind]}{c.member_id}" for c in change.changes]
    words += [name for name, transition in TRANSITIONS.items() if transition is change.transition and name != "auto"]
    return " ".join(words)


def entry_text(entry: Entry) -> str:
    """Return an entry's `term/index` and contents."""
    if entry.kind is EntryKind.CONF_CHANGE:
        what = f"CONF {change_text(confchange.decode(entry.data))}"
    else:
        what = "NOOP" if entry.kind is EntryKind.NOOP else entry.data.decode()
    return f"{entry.term}/{entry.index} {what}"


def message_text(message: Message) -> str:
    """Format a message's sender, receiver, kind and term, and the fields relevant to its kind."""
    head = f"{message.sender}->{message.to} {message.kind.name} term={message.term}"
    return " ".join([head, *_details(message), *(["forced"] if message.forced else [])])


def parse_message(pair: str, kind: str, words: Sequence[str]) -> Message:
    """Parse a message from `name=value` words that use the field names of `Message`.

    `entries=5/8,5/9` gives entries with dummy data, and `snapshot=5/9:1,2` a snapshot's position and voters.
    """
    sender, to = pair.split("->")
    given: dict[str, object] = {"kind": MessageKind[kind].value, "sender": sender, "to": to}
    for word in words:
        name, _, value = word.partition("=")
        assert name in Message.__struct_fields__, f"messages have no {name}"
        given[name] = _PARTS.get(name, str)(value)
    return msgspec.convert(given, Message, strict=False)


def _parse_entries(value: str) -> list[Entry]:
    positions = [position.split("/") for position in value.split(",")]
    return [Entry(int(term), int(index), EntryKind.NORMAL, b"x") for term, index in positions]


def _parse_mark(value: str) -> SnapshotMark:
    position, _, voters = value.partition(":")
    term, index = position.split("/")
    return SnapshotMark(int(index), int(term), ConfState(tuple(int(voter) for voter in voters.split(",") if voter)))


_PARTS: Final[Mapping[str, Callable[[str], object]]] = {
    "entries": _parse_entries,
    "snapshot": _parse_mark,
    "context": str.encode,
}


def _details(message: Message) -> list[str]:
    kind = message.kind
    context = _context(message)
    if kind is MessageKind.APPEND:
        entries = f"[{', '.join(entry_text(e) for e in message.entries)}]"
        return [f"after={message.log_term}/{message.index} commit={message.commit} {entries}"]
    if kind is MessageKind.APPEND_RESPONSE and message.reject:
        return [f"refused={message.index} hint={message.log_term}/{message.reject_index}"]
    if kind in (MessageKind.APPEND_RESPONSE, MessageKind.READ_INDEX_RESPONSE):
        return [f"index={message.index}", *context]
    if kind is MessageKind.HEARTBEAT:
        return [f"commit={message.commit}", *context]
    if kind in (MessageKind.VOTE, MessageKind.PRE_VOTE):
        return [f"log={message.log_term}/{message.index}"]
    if kind in VOTE_RESPONSES:
        return ["refused" if message.reject else "granted"]
    if kind is MessageKind.SNAPSHOT and message.snapshot is not None:
        mark = message.snapshot
        return [f"at={mark.term}/{mark.index} {conf_text(mark.conf)}"]
    return context


def _context(message: Message) -> list[str]:
    """Format the context: a read round number in heartbeats, and otherwise the requester's token."""
    if not message.context:
        return []
    if message.kind in (MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_RESPONSE):
        return [f"round={int.from_bytes(message.context, 'big')}"]
    return [f"context={message.context.decode()}"]


class ProgressTracker:
    """A leader's real replication state. The leader itself is in no configuration, so every member is a peer."""

    def __init__(self) -> None:
        state, log = PersistentRaftState(), EntryLog(0, 0, [])
        self._leader = RaftMemberState(99, state, ConfState(), log, 0, RaftCoreConfig(), random.Random(0))
        self._replicator = LogReplicator(self._leader)

    def apply(self, config: MembershipConfig, last_index: int) -> dict[int, PeerStatus]:
        """Switch to a configuration as the leader does, and return each member's progress."""
        self._leader.configuration = config
        self._replicator.sync_members(max(last_index, 1))
        return {peer.member_id: peer for peer in self._replicator.statuses()}


def peers_text(peers: Mapping[int, PeerStatus]) -> str:
    """Return a line for each member, such as `2: StateProbe match=0 next=7 learner`, in order of their ids."""
    return "".join(
        f"{i}: State{peer.state.value.capitalize()} match={peer.match} next={peer.next}"
        f"{' learner' if peer.is_learner else ''}{'' if peer.active else ' inactive'}\n"
        for i, peer in sorted(peers.items())
    )
