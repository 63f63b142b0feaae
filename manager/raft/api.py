"""Raft's interface to the rest of the manager: the replicated log and the state machine's callbacks."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Protocol

from swarmpy.errors import SwarmError
from swarmpy.manager.raft.types import (
    ConfState,
    Entry,
    LeadershipStatus,
    LogPosition,
    MembershipChangeEntry,
    RaftStatus,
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


class ReplicatedLog(Protocol):
    """The replicated log as used by the store and the manager. Use it only on the loop that started it."""

    async def start(self) -> None:
        """Restore the latest snapshot and start running. Entries and leadership changes arrive through the callbacks.

        Raises:
            SwarmError: CORRUPT, NOT_FOUND, FAILED_PRECONDITION or NOT_SUPPORTED if the directory cannot be used.
        """

    async def propose(self, data: bytes) -> LogPosition:
        """Propose `data` and wait until it is committed and applied. Concurrent calls keep their order.

        Cancelling the call does not withdraw the entry; it may still be committed.

        Raises:
            SwarmError: NOT_LEADER or RESOURCE_EXHAUSTED (disk full, too much in flight) if nothing was appended.
                INTERNAL or UNAVAILABLE (log failed or stopped, leadership lost) if the outcome is unknown.
        """

    async def read_barrier(self) -> None:
        """Wait until every write acknowledged by any member before this call has been applied locally.

        Raises:
            SwarmError: UNAVAILABLE if no leader responded, or the log failed or was stopped.
        """

    async def change_members(self, change: MembershipChangeEntry) -> ConfState:
        """Change the membership, as leader. Return the new membership once it is applied and any joint stage has ended.

        Raises:
            SwarmError: NOT_LEADER; FAILED_PRECONDITION if the change is invalid or another is in progress;
                RESOURCE_EXHAUSTED; UNAVAILABLE or INTERNAL if the outcome is unknown.
        """

    async def transfer(self, to: int = 0) -> None:
        """Transfer leadership to a member (0: the most up-to-date one), and wait until the local member steps down.

        Raises:
            SwarmError: NOT_LEADER; FAILED_PRECONDITION if there is no such voter; UNAVAILABLE if it did not take over.
        """

    async def resign(self) -> None:
        """Step down if this member is the leader and not the only voter. The others then hold an election."""

    def set_peers(
        self, peers: Mapping[int, RaftPeer], next_member_id: int | None = None, removed_nodes: Set[str] = frozenset()
    ) -> None:
        """Replace the addresses of the other members.

        The other arguments decide which incoming connections are accepted. `next_member_id` is the lowest unused member
        id, and `removed_nodes` has the node ids of former managers that were removed from the swarm.
        """

    async def snapshot(self, index: int, chunks: Iterable[bytes] | AsyncIterable[bytes]) -> SnapshotMark:
        """Store a snapshot of the state at `index` and compact the log.

        `index` must be applied and newer than the last snapshot. `chunks` is consumed incrementally between other work,
        so it may be lazy.

        Raises:
            SwarmError: FAILED_PRECONDITION if nothing is new or a snapshot is being written; RESOURCE_EXHAUSTED if the
                disk is full. The previous snapshot remains.
        """

    def status(self) -> RaftStatus:
        """Return the member's most recently published status."""

    async def failed(self) -> SwarmError:
        """Wait until the log has failed permanently, and return the error. The manager must then stop."""

    async def stop(self) -> None:
        """Finish the current write and release all resources. Uncommitted proposals fail with UNAVAILABLE."""
