"""Raft's interface to the rest of the manager: the other members and the state machine's callbacks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass

from swarmpy.manager.raft.types import (
    Entry,
    LeadershipStatus,
    SnapshotMark,
)


@dataclass(frozen=True, slots=True)
class RaftPeer:
    """Another Raft member: the node id in its certificate, and the `host:port` of its control port."""

    node_id: str
    addr: str


@dataclass(frozen=True, slots=True)
class StateMachine:
    """The callbacks that the replicated log drives. They run on the loop that started the log, never concurrently.

    Args:
        apply: receives committed entries of every `EntryKind`, in order and exactly once; only NORMAL ones hold
            proposals. It must not raise: members could diverge, so an error fails the log.
        restore: replaces all state with a snapshot's chunks, as given to `snapshot()`. Called at startup and when the
            leader sends a snapshot. It must propagate errors from `chunks` (CORRUPT), which fail the log or its start.
        leadership: receives leadership changes, ordered with `apply`. When this member is reported as leader, all
            committed entries have been applied.
    """

    apply: Callable[[Sequence[Entry]], None]
    restore: Callable[[SnapshotMark, AsyncIterator[bytes]], Awaitable[None]]
    leadership: Callable[[LeadershipStatus], None]
