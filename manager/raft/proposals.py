"""Tracking of pending proposals by log position, until they are committed or lost."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.delivery import Waiter, WaiterResult
from swarmpy.manager.raft.types import Entry, LogPosition


class _PendingProposal(NamedTuple):
    position: LogPosition
    waiter: Waiter


class PendingProposals:
    """A member's pending proposals, in log order.

    They are kept for a while after a loss of leadership, because the next leader may still commit them. A leadership
    transfer therefore loses none.

    Args:
        timeout_ticks: how long to keep them while not the leader.
    """

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks = timeout_ticks
        self._waiting: deque[_PendingProposal] = deque()
        self._idle_ticks = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, position: LogPosition, waiter: Waiter) -> None:
        self._waiting.append(_PendingProposal(position, waiter))

    def committed(self, entries: Sequence[Entry]) -> Iterator[WaiterResult]:
        """Resolve the proposals up to the last committed entry.

        A proposal succeeds if the entry that was committed at its index has the term in which it was proposed.
        """
        if not entries:
            return
        first, last = entries[0].index, entries[-1].index
        while self._waiting and self._waiting[0].position.index <= last:
            position, waiter = self._waiting.popleft()
            own = position.index >= first and entries[position.index - first].term == position.term
            yield waiter, position if own else unknown_outcome_error()

    def replaced(self, first: Entry) -> Iterator[WaiterResult]:
        """Fail the proposals whose entries were overwritten by newly stored entries starting at `first`."""
        while self._waiting and _is_overwritten(self._waiting[-1].position, first):
            yield self._waiting.pop().waiter, unknown_outcome_error()

    def fail_up_to(self, index: int) -> Iterator[WaiterResult]:
        """Fail the proposals up to `index`: a snapshot replaced their entries, so their outcome is unknown."""
        while self._waiting and self._waiting[0].position.index <= index:
            yield self._waiting.popleft().waiter, unknown_outcome_error()

    def tick(self, *, leads: bool) -> Iterator[WaiterResult]:
        """Advance one tick, and fail all proposals after too long without leadership."""
        self._idle_ticks = 0 if leads or not self._waiting else self._idle_ticks + 1
        if self._idle_ticks > self._timeout_ticks:
            while self._waiting:
                yield self._waiting.popleft().waiter, unknown_outcome_error()


def _is_overwritten(position: LogPosition, first: Entry) -> bool:
    return position.index >= first.index and position.term < first.term


def unknown_outcome_error() -> SwarmError:
    """Return the error for a proposal whose outcome is unknown."""
    return SwarmError(
        Code.UNAVAILABLE,
        "this manager is no longer the leader, and the change may or may not have been applied: check, or retry "
        "with the same request id",
    )
