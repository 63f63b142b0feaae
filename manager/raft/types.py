"""Immutable value types shared by the Raft core, the storage and the driver.

Member ids are unsigned 64-bit integers above 0, and terms and indexes start at 1; 0 means none. The stored types
(`Entry`, `PersistentRaftState`, `ConfState`, `SnapshotMark`) may change only by gaining fields with defaults.
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

NO_MEMBER: Final = 0
ABSTAINS: Final = 2**64 - 1
"""The stored vote of a member that has lost acknowledged entries. It lasts across terms, until they are back."""


class EntryKind(enum.IntEnum):
    """The type of a log entry. The values are stored on disk."""

    NORMAL = 0  # a proposal's data, opaque to Raft
    CONF_CHANGE = 1  # a membership change
    NOOP = 2  # a leader's first entry, which commits those of earlier terms


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A log entry, uniquely identified by `(term, index)`."""

    term: int
    index: int
    kind: EntryKind
    data: bytes


class PersistentRaftState(msgspec.Struct, frozen=True, gc=False):
    """The state that a member must persist. Only `commit` may be written late, because it is just a hint at startup."""

    term: int = 0
    vote: int = NO_MEMBER
    commit: int = 0


class ConfState(msgspec.Struct, frozen=True, omit_defaults=True):
    """The membership, as in etcd. `voters_outgoing` is not empty during a joint change."""

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


class SnapshotMark(msgspec.Struct, frozen=True):
    """A snapshot's metadata: the index and term of its last applied entry, and the membership at that point."""

    index: int = 0
    term: int = 0
    conf: ConfState = ConfState()


class RaftRole(enum.Enum):
    """A member's current Raft role. A learner is a follower that counts toward no quorum."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class MemberChangeKind(enum.IntEnum):
    """The kind of a change to one member. The values are stored on disk."""

    ADD_VOTER = 0  # also promotes a learner
    REMOVE = 1
    UPDATE = 2  # a no-op, kept to reserve its number
    ADD_LEARNER = 3  # also demotes a voter


class JointConsensusMode(enum.IntEnum):
    """Whether a membership change uses a joint configuration. The values are stored on disk."""

    AUTO = 0  # simple for at most one change, otherwise like JOINT_IMPLICIT
    JOINT_IMPLICIT = 1  # joint, left automatically once it is applied
    JOINT_EXPLICIT = 2  # joint, left by proposing an empty change


class MemberChange(msgspec.Struct, frozen=True, gc=False):
    """The addition, removal, promotion or demotion of one member."""

    kind: MemberChangeKind
    member_id: int


class MembershipChangeEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The data of a CONF_CHANGE entry (MessagePack). Empty `changes` with AUTO leaves the joint configuration.

    `base` is the membership before the change, filled in by the leader. A new member with an empty log learns the
    membership from the `base` of the first change that it applies.
    """

    changes: tuple[MemberChange, ...] = ()
    transition: JointConsensusMode = JointConsensusMode.AUTO
    base: ConfState = ConfState()


class MessageKind(enum.IntEnum):
    """The type of a Raft message. The values are part of the wire format."""

    APPEND = 1
    APPEND_RESPONSE = 2
    HEARTBEAT = 3
    HEARTBEAT_RESPONSE = 4
    PRE_VOTE = 5
    PRE_VOTE_RESPONSE = 6
    VOTE = 7
    VOTE_RESPONSE = 8
    SNAPSHOT = 9
    READ_INDEX = 10
    READ_INDEX_RESPONSE = 11
    TIMEOUT_NOW = 12


RESPONSES: Final = frozenset(
    {
        MessageKind.APPEND_RESPONSE,
        MessageKind.HEARTBEAT_RESPONSE,
        MessageKind.PRE_VOTE_RESPONSE,
        MessageKind.VOTE_RESPONSE,
        MessageKind.READ_INDEX_RESPONSE,
    }
)


class Message(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A message between Raft members. The fields in use depend on `kind`.

    APPEND: `index` and `log_term` of the entry before `entries`; `commit`.
    APPEND_RESPONSE: `index` is the last stored entry. With `reject` it is the rejected one, and `reject_index` and
    `log_term` hint at where the logs may match.
    HEARTBEAT: `commit`; the `context` of a read round; `index` and `log_term` of the last entry that the receiver has
    acknowledged. `log_term` is 0 if that entry is compacted.
    HEARTBEAT_RESPONSE: the same `context`, or `reject` while the sender lacks entries that it has acknowledged.
    VOTE, PRE_VOTE: `index` and `log_term` of the last entry; `commit` and `commit_term` of a committed entry; `forced`
    for a leadership transfer, which overrides the leader lease.
    Vote responses: `reject`, and with it `commit` and `commit_term`.
    SNAPSHOT: `snapshot`, whose file the receiver stores before its core sees the message.
    READ_INDEX and its response: `context`; the response's `index` is the read index.
    TIMEOUT_NOW: tells the receiver to start an election immediately.
    """

    kind: MessageKind
    sender: int
    to: int
    term: int
    log_term: int = 0
    index: int = 0
    commit: int = 0
    entries: tuple[Entry, ...] = ()
    reject: bool = False
    reject_index: int = 0
    forced: bool = False
    context: bytes = b""
    snapshot: SnapshotMark | None = None
    commit_term: int = 0


class ReadIndexResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a read index request: the read with this `context` may be served once `index` is applied."""

    index: int
    context: bytes


class LeadershipStatus(msgspec.Struct, frozen=True):
    """The current leader's id (0 for none) and term.

    `is_leader` is set only once this member has applied its first entry as leader (a NOOP), and so every earlier entry.
    """

    is_leader: bool
    term: int
    leader_id: int


class RaftWorkBatch(msgspec.Struct, frozen=True):
    """A batch of work for the driver, to be done in this order before calling `advance()`.

    1. Send `ahead`: a leader's messages, which need not wait for its own disk (Raft thesis, 10.2.1).
    2. Install `snapshot`, which is already stored and replaces the log and state.
    3. Store `hard_state` and `entries` (which may replace the log's tail) in one frame, and fsync if `must_sync`. A
       frame always holds the latest hard state, because a membership change must not be stored without the commit index
       that covers the previous change.
    4. Send `messages`.
    5. Apply `committed`, passing each CONF_CHANGE to `apply_conf_change()`, then report `leadership`.
    6. Serve `reads`.
    """

    hard_state: PersistentRaftState | None
    entries: tuple[Entry, ...]
    must_sync: bool
    messages: tuple[Message, ...]
    committed: tuple[Entry, ...]
    leadership: LeadershipStatus | None
    ahead: tuple[Message, ...] = ()
    snapshot: SnapshotMark | None = None
    reads: tuple[ReadIndexResult, ...] = ()


class LogMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    """The cluster and member that a log belongs to."""

    cluster_id: str
    member_id: int


class LogPosition(msgspec.Struct, frozen=True, gc=False):
    """The log position of a proposal."""

    index: int
    term: int


class ReplicationMode(enum.Enum):
    """The leader's replication mode for a follower."""

    PROBE = "probe"  # one message at a time, until the logs' match point is found
    REPLICATE = "replicate"  # pipelined
    SNAPSHOT = "snapshot"  # paused while a snapshot is sent


class PeerStatus(msgspec.Struct, frozen=True):
    """The leader's view of one member, which may be itself.

    `active` means that it responded within the last election timeout, and is not known to have lost entries.
    `silent_ticks` counts from its last response, or from when it was added. The driver converts that to `silent_s`.
    """

    member_id: int
    match: int
    next: int
    state: ReplicationMode
    is_learner: bool
    active: bool
    silent_ticks: int = 0
    silent_s: float | None = None


class RaftStatus(msgspec.Struct, frozen=True):
    """A member's state, for display and metrics. Only a leader has `peers`.

    `log_bytes` is the size of the WAL segments on disk, including preallocated space. `log_full` is the reason why
    writes are rejected, or None.
    """

    member_id: int
    role: RaftRole
    term: int
    leader_id: int
    first_index: int
    last_index: int
    commit_index: int
    applied_index: int
    log_bytes: int
    log_segments: int
    snapshot: SnapshotMark
    log_full: str | None
    conf: ConfState = ConfState()
    peers: tuple[PeerStatus, ...] = ()
