"""Linearizable reads: how any manager serves a read that sees every write acknowledged before it began.

A manager cannot simply read its own state. A follower may lag, and a leader may have been replaced without knowing it.
Writing each read to the log would settle that, at the price of a disk write. ReadIndex (Raft thesis, 6.4) needs only a
round of heartbeats. Here the follower B has applied the log up to index 40, and the leader A has committed 42:

    B -> A      READ_INDEX             a read has arrived; A notes its commit index, 42
    A -> B, C   HEARTBEAT, round 7
    C -> A      HEARTBEAT_RESPONSE 7   A and C are a majority, so no newer leader had committed anything
    A -> B      READ_INDEX_RESPONSE 42
    B           applies 41 and 42, then serves the read from its own store

Each step closes one gap. The heartbeats start after the request, so an old acknowledgement proves nothing. A new leader
starts no round until it has committed an entry of its own term, since until then its commit index may be too low. And B
waits for index 42, not merely for the response. No step depends on clocks, unlike a lease.

This module is the requesting side, B; `read_rounds.py` is the leader's. One request is in flight at a time. A read that
arrives meanwhile must not share it: A may already have noted 42, and then acknowledged a write at 43 before that read
began. It waits for the next request, together with all other such reads, so a busy manager pays one round for many.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.delivery import Waiter, WaiterResult
from swarmpy.manager.raft.types import ReadIndexResult

_CONTEXT: Final = struct.Struct("<QQ")  # member id, request number


class _PendingRead(NamedTuple):
    waiter: Waiter
    since_tick: int


class PendingLinearizableReads:
    """A member's pending linearizable reads.

    Args:
        member_id: distinguishes this member's requests from those of others.
        first: the initial request number. It is random, so that a late response from before a restart never matches.
        timeout_ticks: the timeout of a read.
        retry_ticks: how long to wait for a response before repeating the request.
    """

    def __init__(self, member_id: int, *, first: int, timeout_ticks: int, retry_ticks: int) -> None:
        self._member_id, self._number = member_id, first
        self._timeout_ticks, self._retry_ticks = timeout_ticks, retry_ticks
        self._ticks = self._request_tick = self._stalled_ticks = 0
        self._next: list[_PendingRead] = []
        self._asked: list[_PendingRead] = []
        self._context = b""
        self._awaiting_apply: list[
            tuple[int, list[_PendingRead]]
        ] = []  # reads waiting for their read index to be applied

    def add(self, waiter: Waiter) -> None:
        self._next.append(_PendingRead(waiter, self._ticks))

    def send_request(self, read_index: Callable[[bytes], None]) -> None:
        """Send a request if reads are queued and none is in flight. `read_index` may raise UNAVAILABLE (no leader)."""
        if self._asked or not self._next:
            return
        self._number = (self._number + 1) % 2**64
        context = _CONTEXT.pack(self._member_id, self._number)
        try:
            read_index(context)
        except SwarmError as error:
            if error.code is not Code.UNAVAILABLE:
                raise
            return
        self._asked, self._next, self._context, self._request_tick = self._next, [], context, self._ticks

    def requeue(self) -> None:
        """Abandon the request in flight and requeue its reads, since the leader may have changed."""
        self._next[:0], self._asked, self._context = self._asked, [], b""

    def answered(self, states: Iterable[ReadIndexResult]) -> None:
        """Record read index responses, ignoring those to abandoned requests."""
        for state in states:
            if self._asked and state.context == self._context:
                self._awaiting_apply.append((state.index, self._asked))
                self._asked, self._context = [], b""

    def served(self, index: int) -> Sequence[WaiterResult]:
        """Resolve the reads whose read index is at most `index`."""
        if not self._awaiting_apply:
            return ()
        due = [reads for at, reads in self._awaiting_apply if at <= index]
        self._awaiting_apply = [known for known in self._awaiting_apply if known[0] > index]
        if due:
            self._stalled_ticks = 0
        return [(read.waiter, None) for reads in due for read in reads]

    def tick(self, *, has_leader: bool, is_log_full: bool = False) -> Iterator[WaiterResult]:
        """Advance one tick: retry an unanswered request, and fail the reads that have timed out.

        Once the leader has returned a read's index, the read waits for the log to be applied up to that index. This
        wait times out only if there is no leader to send the entries, or no disk space to store them.
        """
        self._ticks += 1
        is_blocked = is_log_full and bool(self._awaiting_apply)
        self._stalled_ticks = 0 if has_leader and not is_blocked else self._stalled_ticks + 1
        if self._stalled_ticks > self._timeout_ticks:
            known, self._awaiting_apply = self._awaiting_apply, []
            error = _log_full_error if has_leader else _timeout_error
            yield from ((read.waiter, error()) for _, reads in known for read in reads)
        if self._asked and self._ticks - self._request_tick >= self._retry_ticks:
            self.requeue()
        oldest = self._ticks - self._timeout_ticks
        while self._next and self._next[0].since_tick < oldest:
            yield self._next.pop(0).waiter, _timeout_error()


def _timeout_error() -> SwarmError:
    return SwarmError(
        Code.UNAVAILABLE,
        "no leader responded in time: a majority of the managers must be up and able to reach each other; try again",
    )


def _log_full_error() -> SwarmError:
    return SwarmError(
        Code.UNAVAILABLE,
        "this manager cannot store changes (`swarmpy swarm status` says why): run the command on another manager",
    )
