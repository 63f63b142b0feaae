"""The replicated store: transactions that run one at a time, without each waiting for the disk.

A transaction is a plain function. It runs on the leader without an await, so it needs no lock and never conflicts with
another. What goes to the Raft log is the rows that it changed, and followers store those without running any logic.

Waiting for the log after each transaction would allow one write per round trip. Instead, changed rows stay in an
overlay until they are applied, and the next transaction reads through it. Take two commands on a service with 3
replicas:

                            a transaction sees   `view` and watches see   replies
    scale to 5 runs         5                    3
    add a label runs        5, label             3
    entry 1 is applied      5, label             5                        to the first command
    entry 2 is applied      5, label             5, label                 to the second

The second command has kept the first one's change, although that was not yet durable. Nobody else has seen either
change early: readers get only applied state, and a reply waits for every write that it may depend on. That includes an
error, such as "name in use", and the result of a transaction that wrote nothing.

So if entry 1 is lost, for example in a leader change, entry 2 must not take effect: it would store the 5 replicas of a
command that failed. Each entry therefore carries the digest of the one before it, and every manager skips an entry
whose predecessor it has not applied (`state.py`). The leader then discards its overlay, and fails all pending
transactions. Their clients retry with the same request id, which returns the first result if the write did get through.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, TypeVar, cast

import structlog

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.chunks import iter_chunks
from swarmpy.manager.store import codec
from swarmpy.manager.store.interface import Proposer
from swarmpy.manager.store.limits import StoreLimits
from swarmpy.manager.store.overlay import PendingWritesView
from swarmpy.manager.store.queue import PendingTransaction, ProposedEntry, TransactionQueue
from swarmpy.manager.store.snapshot import Snapshot, SnapshotReader
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import TABLES, Table
from swarmpy.manager.store.transaction import OverlayTransaction, Transaction
from swarmpy.manager.store.view import (
    AppliedStateView,
    StoreView,
)
from swarmpy.manager.store.watch import CommitHistory, CommitSelector, CompactedError, Watch
from swarmpy.util.aio.stalls import note_progress

HISTORY_CHANGES: Final = 50_000
HISTORY_BYTES: Final = 64 * 1024 * 1024

R = TypeVar("R")
T = TypeVar("T")

_log = structlog.get_logger()


class Store:
    """The replicated state on one manager. All methods run on one event loop.

    `update` makes progress only while `run` is running. Reading, watching, `apply` and `restore` work without it.
    """

    def __init__(
        self,
        proposer: Proposer,
        *,
        history_changes: int = HISTORY_CHANGES,
        history_bytes: int = HISTORY_BYTES,
        limits: StoreLimits | None = None,
    ) -> None:
        """
        Args:
            history_changes, history_bytes: how far watches may lag, in changes (each commit counts as one extra) and in
                bytes of replaced or deleted rows.
        """
        self._proposer = proposer
        self._state = StoreState()
        self._view = AppliedStateView(self._state)
        self._overlay = PendingWritesView(self._state)
        self._limits = limits or StoreLimits()
        self._queue = TransactionQueue(self._limits)
        self._history = CommitHistory(history_changes, history_bytes)
        self._requests: dict[str, PendingTransaction] = {}
        self._wake = asyncio.Event()
        self._closed = False

    @property
    def revision(self) -> int:
        """The revision of the last applied transaction."""
        return self._state.revision

    @property
    def index(self) -> int:
        """The log index of the last applied entry."""
        return self._state.index

    def write_position(self) -> int | None:
        """Return a number that changes whenever a write is applied, or None if no write is pending."""
        return None if self._queue.tail is None else self.index

    def view(self) -> StoreView:
        """Return a read-only view of the applied state, valid until the next await."""
        return self._view

    def watch(
        self, *tables: Table[Any], since: int | None = None, select: CommitSelector | None = None, service_id: str = ""
    ) -> Watch:
        """Watch the commits that touch `tables` (none given: all) after revision `since` (None: from now on).

        Args:
            select: applied to each commit as it is read.
            service_id: see `Watch`.

        Raises:
            CompactedError: the history does not reach back to `since`; the error has the revision to start at.
        """
        start = self._history.last if since is None else since
        if start < self._history.first - 1:
            raise CompactedError(start, self._history.last)
        return Watch(self._history, frozenset(tables or TABLES), start, select, service_id)

    async def update(self, change: Callable[[Transaction], R], *, request_id: str = "") -> R:
        """Run `change` now against the applied and pending state, and return its result once it is applied.

        `change` must be synchronous and must not keep its transaction. If it raises, nothing is written, and the error
        is raised once the writes that it could see are applied. If `request_id` was used before, `change` is not run
        and the first result is returned (plain data, or the row's current contents). Cancelling the call does not abort
        the transaction.

        Raises:
            SwarmError: UNAVAILABLE or NOT_LEADER: the log rejected or lost this or an earlier transaction, and the
                outcome is unknown; retry with a request id.
                RESOURCE_EXHAUSTED: over 200 changes, or 1.5 MB (3 MB without a request id).
                NOT_FOUND: the row that this request returned the first time has been removed.
        """
        if request_id:
            existing = self._requests.get(request_id)
            if existing is not None:
                return cast("R", await existing.wait())
            known = self._state.requests.get(request_id)
            if known is not None:
                return cast("R", self._stored_result(known))
        self._check_open(for_user=bool(request_id))
        tail = self._queue.tail
        try:
            result, pending = self._transact(change, request_id)
        except SwarmError:
            if tail is not None:
                # The error may stem from a pending write that is not visible yet, or that will fail.
                await tail.wait()
            raise
        if pending is not None:
            await pending.wait()
        elif tail is not None:
            # The transaction wrote nothing, but the pending writes that it read may still fail.
            await tail.wait()
        return result

    async def update_each(self, items: Sequence[T], write: Callable[[Transaction, T], None]) -> None:
        """Write items in order, in as few transactions as possible, and return once all are applied.

        `write` follows the same rules as `change` in `update`, and changes one row per item. It is called for all items
        without an await, so no other write can interleave.

        Raises:
            SwarmError: as `update`. Some items may have been written.
        """
        remaining = deque(items)
        if remaining:
            await self.update_until_done(partial(_write_until_full, remaining, write))

    async def update_until_done(self, change: Callable[[Transaction], bool]) -> None:
        """Run `change` in one transaction after another until it returns True, and return once all are applied.

        No other write can interleave. Raises like `update_each`.
        """
        in_flight: list[PendingTransaction | None] = []
        is_done = False
        while not is_done:
            self._check_open()
            tail = self._queue.tail
            is_done, pending = self._transact(change, "")
            in_flight.append(pending or tail)
        for waiting in in_flight:
            if waiting is not None:
                await waiting.wait()

    async def run(self) -> None:
        """Propose queued transactions to the log until cancelled. Pending updates then fail with UNAVAILABLE."""
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    await self._wake.wait()
                    self._wake.clear()
                    while (entry := self._queue.next_entry(self._state.digest)) is not None:
                        group.create_task(self._propose(entry))
        finally:
            self._closed = True
            self._discard(SwarmError(Code.UNAVAILABLE, "this manager is stopping: try another one"))

    def apply(self, index: int, data: bytes) -> None:
        """Apply a committed entry. The log calls this in `index` order on every manager.

        Raises:
            SwarmError: CORRUPT or NOT_SUPPORTED, the entry cannot be decoded. The manager must stop, since it can no
                longer follow the log.
        """
        commits = self._state.apply(index, data)
        own = self._queue.pop_applied(data)
        if own is not None and commits is not None:
            self._complete_entry(own)
        elif own is not None or commits:
            self._discard(
                SwarmError(Code.UNAVAILABLE, "the leader changed, and another leader's write came first: try again")
            )
        rows = sum(len(self._state.rows(table)) for table in TABLES)
        for commit in commits or ():
            self._history.publish(commit, rows)
        self._wake.set()

    def overlay(self) -> PendingWritesView:
        """Return a view of the applied state that takes writes for a dry run. They are never proposed."""
        return PendingWritesView(self._state)

    def snapshot(self) -> Snapshot:
        """Copy the applied state. The returned `Snapshot` can be encoded incrementally on any thread."""
        return Snapshot(self._state)

    async def restore(self, chunks: Iterable[bytes] | AsyncIterable[bytes]) -> None:
        """Replace the state with a snapshot, given in chunks of any size. Open watches fail with COMPACTED.

        The old state is served until the new one is complete. No entry may be applied meanwhile.

        Raises:
            SwarmError: CORRUPT or NOT_SUPPORTED; the store is unchanged.
        """
        reader = SnapshotReader()
        async for chunk in iter_chunks(chunks):
            for _ in reader.feed(chunk):
                await asyncio.sleep(0)
        state = reader.finish()
        self._discard(SwarmError(Code.UNAVAILABLE, "this manager was behind and restored a snapshot: try again"))
        self._state, self._view = state, AppliedStateView(state)
        self._overlay.reset(state)
        self._history.restart(state.revision)

    def _check_open(self, *, for_user: bool = False) -> None:
        if self._closed:
            raise SwarmError(Code.UNAVAILABLE, "this manager is stopping: try another one")
        if for_user and self._queue.is_full:
            raise SwarmError(Code.UNAVAILABLE, "too many writes are pending: try again in a moment")

    def _transact(self, change: Callable[[Transaction], R], request_id: str) -> tuple[R, PendingTransaction | None]:
        """Run `change` on the overlay and queue it; return its result and what was queued, if anything."""
        note_progress()
        transaction = OverlayTransaction(self._overlay, self._limits)
        try:
            result = change(transaction)
            changes = transaction.finish()
            if not changes and not request_id:
                return result, None
            encoded = codec.EncodedTransaction(
                list(changes.values()),
                request_id,
                codec.encode_result(result) if request_id else b"",
            )
            pending = PendingTransaction(
                revision=transaction.revision,
                transaction=encoded,
                keys=list(changes),
                result=result,
                outcome=asyncio.get_running_loop().create_future(),
            )
            self._queue.check(pending)
        except BaseException:
            transaction.rollback()
            raise
        self._overlay.revision = transaction.revision
        if request_id:
            self._requests[request_id] = pending
        self._queue.enqueue(pending)
        self._wake.set()
        return result, pending

    def _stored_result(self, known: bytes) -> Any:
        """Decode the stored result of an earlier request."""
        result = codec.decode_result(known)
        if not isinstance(result, codec.StoredRowReference):
            return result
        row = self._state.rows(result.table).get(result.id)
        if row is None:
            raise not_found(
                f"this request was already executed, and {result.table.noun} {result.id} has since been removed"
            )
        return row

    async def _propose(self, entry: ProposedEntry) -> None:
        try:
            await self._proposer.propose(entry.data)
        except SwarmError as error:
            if self._queue.is_in_flight(entry):
                _log.warning("entry_failed", code=error.code.value, error=error.message)
                self._discard(error, entry)
            return
        assert not self._queue.is_in_flight(entry), "the log must apply an entry before propose() returns"

    def _complete_entry(self, entry: ProposedEntry) -> None:
        """Complete the transactions of an applied entry that this manager proposed, and drop their pending writes."""
        for pending in entry.group:
            self._overlay.drop_writes(pending.keys, pending.revision)
            self._requests.pop(pending.transaction.request_id, None)
            pending.resolve(None)

    def _discard(self, error: SwarmError, failed: ProposedEntry | None = None) -> None:
        """Fail all unapplied transactions, since each is based on those before it.

        An error specific to the `failed` entry goes only to its transactions; the others get UNAVAILABLE.
        """
        others = error
        if failed is not None and not error.retryable:
            others = SwarmError(Code.UNAVAILABLE, f"another write failed ({error.message}): try again")
        group = () if failed is None else failed.group
        for pending in self._queue.clear():
            pending.resolve(error if pending in group else others)
        self._requests.clear()
        self._overlay.reset(self._state)


def _write_until_full(remaining: deque[T], write: Callable[[Transaction, T], None], tx: Transaction) -> bool:
    """Take and write items until the transaction is full; return whether none remain."""
    while remaining and not tx.is_full:
        write(tx, remaining.popleft())
    return not remaining
