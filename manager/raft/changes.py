"""Membership history by log index, and the callers that wait for a membership change."""

from __future__ import annotations

import bisect
from collections.abc import Iterator
from operator import itemgetter
from typing import NamedTuple

from swarmpy.manager.raft.outlet import Settled, Waiter
from swarmpy.manager.raft.proposals import lost
from swarmpy.manager.raft.types import Commit, ConfState, Entry, SnapshotMark


class ConfHistory:
    """The membership at each log index since the latest snapshot."""

    def __init__(self, mark: SnapshotMark) -> None:
        self._confs: list[tuple[int, ConfState]] = [(mark.index, mark.conf)]

    def add(self, index: int, conf: ConfState) -> None:
        """Record that `conf` is in effect from entry `index` on."""
        self._confs.append((index, conf))

    def at(self, index: int) -> ConfState:
        """Return the membership after entry `index`, which must not precede the latest snapshot."""
        return self._confs[bisect.bisect_right(self._confs, index, key=itemgetter(0)) - 1][1]

    def forget_before(self, mark: SnapshotMark) -> None:
        """Drop the history before a new snapshot."""
        self._confs = [(mark.index, mark.conf), *(c for c in self._confs if c[0] > mark.index)]


class _Change(NamedTuple):
    place: Commit
    waiter: Waiter


class PendingConfChanges:
    """The pending membership changes proposed on this member. A change completes once no automatic joint stage remains.

    Args:
        patience_ticks: how long to wait for an outcome while not the leader.
    """

    def __init__(self, patience_ticks: int) -> None:
        self._patience_ticks, self._idle_ticks = patience_ticks, 0
        self._proposed: list[_Change] = []
        self._entered: list[Waiter] = []

    def add(self, place: Commit, waiter: Waiter) -> None:
        self._proposed.append(_Change(place, waiter))

    def applied(self, entry: Entry, conf: ConfState) -> Iterator[Settled]:
        """Resolve the waiters affected by the applied change in `entry`, which resulted in `conf`."""
        due, self._proposed = self._proposed, [c for c in self._proposed if c.place.index > entry.index]
        for change in due:
            if change.place.index > entry.index:
                continue
            if change.place == Commit(entry.index, entry.term):
                self._entered.append(change.waiter)
            else:
                yield change.waiter, lost()
        if not (conf.voters_outgoing and conf.auto_leave):
            entered, self._entered = self._entered, []
            yield from ((waiter, conf) for waiter in entered)

    def replaced(self, first: Entry) -> Iterator[Settled]:
        """Fail the changes whose entries were overwritten by newly stored entries starting at `first`."""
        if not self._proposed:
            return
        due = [c for c in self._proposed if c.place.index >= first.index and c.place.term < first.term]
        self._proposed = [c for c in self._proposed if c not in due]
        yield from ((change.waiter, lost()) for change in due)

    def covered(self) -> Iterator[Settled]:
        """Fail all pending changes, because a snapshot replaced their entries."""
        waiters, self._proposed, self._entered = [*(c.waiter for c in self._proposed), *self._entered], [], []
        yield from ((waiter, lost()) for waiter in waiters)

    def tick(self, *, leads: bool) -> Iterator[Settled]:
        """Advance one tick, and fail all pending changes after too long without leadership."""
        self._idle_ticks = 0 if leads or not (self._proposed or self._entered) else self._idle_ticks + 1
        if self._idle_ticks > self._patience_ticks:
            yield from self.covered()
