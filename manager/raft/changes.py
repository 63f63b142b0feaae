"""Membership history by log index, and the callers that wait for a membership change."""

from __future__ import annotations

import bisect
from collections.abc import Iterator
from operator import itemgetter
from typing import NamedTuple

from swarmpy.manager.raft.delivery import Waiter, WaiterResult
from swarmpy.manager.raft.proposals import unknown_outcome_error
from swarmpy.manager.raft.types import ConfState, Entry, LogPosition, SnapshotMark


class MembershipHistory:
    """The membership at each log index since the latest snapshot."""

    def __init__(self, mark: SnapshotMark) -> None:
        self._confs: list[tuple[int, ConfState]] = [(mark.index, mark.conf)]

    def add(self, index: int, conf: ConfState) -> None:
        """Record that `conf` is in effect from entry `index` on."""
        self._confs.append((index, conf))

    def at(self, index: int) -> ConfState:
        """Return the membership after entry `index`, which must not precede the latest snapshot."""
        return self._confs[bisect.bisect_right(self._confs, index, key=itemgetter(0)) - 1][1]

    def compact(self, mark: SnapshotMark) -> None:
        """Drop the history before a new snapshot."""
        self._confs = [(mark.index, mark.conf), *(c for c in self._confs if c[0] > mark.index)]


class _PendingMembershipChange(NamedTuple):
    position: LogPosition
    waiter: Waiter


class PendingMembershipChanges:
    """Tracks the membership changes that this member has proposed, and the callers that wait for them.

    A change completes when it is applied. If it enters a joint configuration that Raft leaves automatically, it
    completes only once that configuration has been left.

    Args:
        timeout_ticks: how long to wait for an outcome while not the leader.
    """

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks, self._idle_ticks = timeout_ticks, 0
        self._proposed: list[_PendingMembershipChange] = []
        self._entered: list[Waiter] = []

    def add(self, position: LogPosition, waiter: Waiter) -> None:
        self._proposed.append(_PendingMembershipChange(position, waiter))

    def applied(self, entry: Entry, conf: ConfState) -> Iterator[WaiterResult]:
        """Resolve the waiters affected by the applied change in `entry`, which resulted in `conf`."""
        due, self._proposed = self._proposed, [c for c in self._proposed if c.position.index > entry.index]
        for change in due:
            if change.position.index > entry.index:
                continue
            if change.position == LogPosition(entry.index, entry.term):
                self._entered.append(change.waiter)
            else:
                yield change.waiter, unknown_outcome_error()
        if not (conf.voters_outgoing and conf.auto_leave):
            entered, self._entered = self._entered, []
            yield from ((waiter, conf) for waiter in entered)

    def replaced(self, first: Entry) -> Iterator[WaiterResult]:
        """Fail the changes whose entries were overwritten by newly stored entries starting at `first`."""
        if not self._proposed:
            return
        due = [c for c in self._proposed if c.position.index >= first.index and c.position.term < first.term]
        self._proposed = [c for c in self._proposed if c not in due]
        yield from ((change.waiter, unknown_outcome_error()) for change in due)

    def fail_all(self) -> Iterator[WaiterResult]:
        """Fail all pending changes with an unknown outcome, after a snapshot replaced their entries or a timeout."""
        waiters, self._proposed, self._entered = [*(c.waiter for c in self._proposed), *self._entered], [], []
        yield from ((waiter, unknown_outcome_error()) for waiter in waiters)

    def tick(self, *, leads: bool) -> Iterator[WaiterResult]:
        """Advance one tick, and fail all pending changes after too long without leadership."""
        self._idle_ticks = 0 if leads or not (self._proposed or self._entered) else self._idle_ticks + 1
        if self._idle_ticks > self._timeout_ticks:
            yield from self.fail_all()
