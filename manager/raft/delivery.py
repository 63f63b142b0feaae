"""The output interface of a `RaftNode`: messages to peers and deliveries to the state machine."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, TypeAlias

from swarmpy.manager.raft.types import Entry, LeadershipStatus, Message, SnapshotMark

Waiter: TypeAlias = object  # an opaque token for a caller that awaits a result
WaiterResult: TypeAlias = tuple[Waiter, object]


@dataclass(frozen=True, slots=True)
class ApplyBatch:
    """Work for the state machine, to be done in this order and followed by one call of `RaftNode.applied()`.

    Args:
        restore: replace all state with the latest stored snapshot; `entries` is then empty.
        entries: committed entries of every kind, in order and contiguous with earlier deliveries.
        settled: waiters with their results: a `LogPosition` for a proposal, a `ConfState` for a membership change,
            None for a read or transfer, or a `SwarmError`.
        leadership: the new leadership, if it changed.
    """

    entries: tuple[Entry, ...] = ()
    restore: SnapshotMark | None = None
    settled: tuple[WaiterResult, ...] = ()
    leadership: LeadershipStatus | None = None

    @property
    def last_index(self) -> int:
        """The applied index after this delivery, or 0 if it has nothing to apply."""
        if self.entries:
            return self.entries[-1].index
        return self.restore.index if self.restore is not None else 0


class RaftOutput(Protocol):
    """The receiver of a `RaftNode`'s output. Methods must not block or synchronously feed it input."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages to other members. Any may be lost, but those of one call to one member stay in order."""

    def send_snapshot(self, message: Message) -> None:
        """Stream the latest snapshot (`message.snapshot`) to `message.to`, then deliver `message` there.

        Open it with `RaftNode.snapshot_reader()` during this call, because it may be replaced later. Report the result
        exactly once with `RaftNode.snapshot_sent()`.
        """

    def deliver(self, delivery: ApplyBatch) -> None:
        """Queue work for the state machine, after all earlier deliveries."""
