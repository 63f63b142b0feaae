"""The store: state, overlay, line of transactions and history, joined into one object."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, TypeVar, cast

import structlog

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.chunks import in_turns
from swarmpy.manager.store import codec
from swarmpy.manager.store.limits import Limits
from swarmpy.manager.store.line import Entry, Line, Pending
from swarmpy.manager.store.overlay import Overlay
from swarmpy.manager.store.proposer import Proposer
from swarmpy.manager.store.snapshot import Snapshot, SnapshotReader
from swarmpy.manager.store.state import State
from swarmpy.manager.store.tables import CLUSTERS, TABLES, Table
from swarmpy.manager.store.transaction import OverlayTransaction, Transaction
from swarmpy.manager.store.view import AppliedView, View
from swarmpy.manager.store.watch import CompactedError, History, Watch
from swarmpy.model import features

HISTORY_CHANGES: Final = 50_000
HISTORY_BYTES: Final = 64 * 1024 * 1024

R = TypeVar("R")
T = TypeVar("T")

_log = structlog.get_logger()


class Store:
    """The replicated state on one manager. Everything here runs on one event loop.

    `run` must be running for `update` to get anywhere; reading, watching, `apply` and `restore` need no task.
    """

    def __init__(
        self,
        proposer: Proposer,
        *,
        history_changes: int = HISTORY_CHANGES,
        history_bytes: int = HISTORY_BYTES,
        limits: Limits | None = None,
    ) -> None:
        """
        Args:
            history_changes, history_bytes: what watches may be behind, in changes (a commit counts as one more), and in
                bytes of the rows that were replaced or removed.
        """
        self._proposer = proposer
        self._state = State()
        self._overlay = Overlay(self._state)
        self._limits = limits or Limits()
        self._line = Line(self._limits)
        self._history = History(history_changes, history_bytes)
        self._requests: dict[str, Pending] = {}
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

    def view(self) -> View:
        """Return a read of the applied state, valid until the next await."""
        return AppliedView(self._state)

    def watch(self, *tables: Table[Any], since: int | None = None) -> Watch:
        """Watch the commits that touch `tables` (none given: all) after revision `since` (None: from now on).

        Raises:
            CompactedError: the history does not reach back to `since`; the error has the revision to start at.
        """
        start = self._history.last if since is None else since
        if start < self._history.first - 1:
            raise CompactedError(start, self._history.last)
        return Watch(self._history, frozenset(tables or TABLES), start)

    async def update(self, change: Callable[[Transaction], R], *, request_id: str = "") -> R:
        """Run `change` now, on everything applied and in flight, and return its result once that is applied.

        `change` must be synchronous and keep nothing of its transaction. If it raises, nothing is written and the
        error is the caller's, once what it is about is applied. With a `request_id` that was used before, `change` is
        not run: the first result is returned (plain data, or a stored row as it is by now). Cancelling the call does
        not take the transaction back.

        Raises:
            SwarmError: UNAVAILABLE or NOT_LEADER: the log refused, or lost, this or an earlier transaction;
                whether this one comes into force is unknown (use a request id, and try again).
                RESOURCE_EXHAUSTED: over 200 changes, or 1.5 MB (3 MB without a request id).
                NOT_FOUND: the row that this request was answered with before has been removed.
        """
        if request_id:
            joined = self._requests.get(request_id)
            if joined is not None:
                return cast("R", await joined.wait())
            known = self._state.requests.get(request_id)
            if known is not None:
                return cast("R", self._answer(known))
        self._check_open(for_user=bool(request_id))
        tail = self._line.tail
        try:
            result, pending = self._transact(change, request_id)
        except SwarmError:
            if tail is not None:
                # The reason may be a write that nobody can read yet, or that comes to nothing.
                await tail.wait()
            raise
        if pending is not None:
            await pending.wait()
        elif tail is not None:
            # It wrote nothing, but what it read may come to nothing still.
            await tail.wait()
        return result

    async def update_each(self, items: Sequence[T], write: Callable[[Transaction, T], None]) -> None:
        """Write items in their order, as many in one transaction as fit, and return once all are applied.

        `write` is as `change` of `update`, and changes one row for an item. It is called for all of them at once, so
        that nobody else's write comes between.

        Raises:
            SwarmError: as `update`. Some may have been written.
        """
        under_way: list[Pending | None] = []
        done = 0
        while done < len(items):
            self._check_open()
            tail = self._line.tail
            done, pending = self._transact(partial(_write_some, items, done, write), "")
            under_way.append(pending or tail)
        for waiting in under_way:
            if waiting is not None:
                await waiting.wait()

    async def run(self) -> None:
        """Bring queued transactions into the log; never returns. When it ends, waiting updates are UNAVAILABLE."""
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    await self._wake.wait()
                    self._wake.clear()
                    while (entry := self._line.next_entry(self._state.digest)) is not None:
                        group.create_task(self._propose(entry))
        finally:
            self._closed = True
            self._discard(SwarmError(Code.UNAVAILABLE, "this manager is stopping: try another one"))

    def apply(self, index: int, data: bytes) -> None:
        """Bring a committed entry into force. The log calls it in order of `index`, on every manager alike.

        Raises:
            SwarmError: CORRUPT or NOT_SUPPORTED: the entry cannot be read. The manager must stop, since it
                cannot follow the others any more.
        """
        commits = self._state.apply(index, data)
        own = self._line.applied(data)
        if own is not None and commits is not None:
            self._settle(own)
        elif own is not None or commits:
            self._discard(SwarmError(Code.UNAVAILABLE, "another leader's write came first: try again"))
        rows = sum(len(self._state.rows(table)) for table in TABLES)
        for commit in commits or ():
            self._history.publish(commit, rows)
        self._wake.set()

    def snapshot(self) -> Snapshot:
        """Take the applied state as of now: a copy of each table. The Snapshot encodes it slice by slice, anywhere."""
        return Snapshot(self._state)

    async def restore(self, chunks: Iterable[bytes] | AsyncIterable[bytes]) -> None:
        """Replace everything by a snapshot's bytes, in chunks of any size. Watches learn COMPACTED.

        The old state is served until the new one is complete. No entry may be applied meanwhile.

        Raises:
            SwarmError: CORRUPT or NOT_SUPPORTED; the store is left as it was.
        """
        reader = SnapshotReader()
        async for chunk in in_turns(chunks):
            for _ in reader.feed(chunk):
                await asyncio.sleep(0)
        state = reader.finish()
        self._discard(SwarmError(Code.UNAVAILABLE, "this manager was behind and took over a snapshot: try again"))
        self._state = state
        self._overlay.reset(state)
        self._history.restart(state.revision)

    def _check_open(self, *, for_user: bool = False) -> None:
        if self._closed:
            raise SwarmError(Code.UNAVAILABLE, "this manager is stopping: try another one")
        if for_user and self._line.is_full:
            raise SwarmError(Code.UNAVAILABLE, "too many writes wait for the log already: try again in a moment")

    def _transact(self, change: Callable[[Transaction], R], request_id: str) -> tuple[R, Pending | None]:
        """Run `change` on the overlay and put it in line; return its result, and what it waits for if it wrote."""
        transaction = OverlayTransaction(self._overlay, self._limits)
        try:
            result = change(transaction)
            changes = transaction.finish()
            if not changes and not request_id:
                return result, None
            encoded = codec.EncodedTransaction(
                list(changes.values()),
                request_id,
                codec.encode_result(result, whole=_level(self.view()) < features.RESULTS) if request_id else b"",
            )
            pending = Pending(
                revision=transaction.revision,
                transaction=encoded,
                keys=list(changes),
                result=result,
                outcome=asyncio.get_running_loop().create_future(),
            )
            self._line.check(pending)
        except BaseException:
            transaction.rollback()
            raise
        self._overlay.revision = transaction.revision
        if request_id:
            self._requests[request_id] = pending
        self._line.join(pending)
        self._wake.set()
        return result, pending

    def _answer(self, known: bytes) -> Any:
        """Return the result that is kept of a request."""
        result = codec.decode_result(known)
        if not isinstance(result, codec.RowResult):
            return result
        row = self._state.rows(result.table).get(result.id)
        if row is None:
            raise not_found(
                f"this request was carried out before, and {result.table.noun} {result.id} was removed since"
            )
        return row

    async def _propose(self, entry: Entry) -> None:
        try:
            await self._proposer.propose(entry.data)
        except SwarmError as error:
            if self._line.has(entry):
                _log.warning("entry_failed", code=error.code.value, error=error.message)
                self._discard(error, entry)
            return
        assert not self._line.has(entry), "the log must apply an entry before propose() returns"

    def _settle(self, entry: Entry) -> None:
        """End the transactions of an entry of ours that is applied, and lift what they laid over the state."""
        for pending in entry.group:
            self._overlay.uncover(pending.keys, pending.revision)
            self._requests.pop(pending.transaction.request_id, None)
            pending.end(None)

    def _discard(self, error: SwarmError, failed: Entry | None = None) -> None:
        """Fail everything that is not applied: each transaction is built on those before it.

        An error that is about the `failed` entry alone (the disk is full, say) is not the answer to the others.
        """
        others = error
        if failed is not None and not error.retryable:
            others = SwarmError(Code.UNAVAILABLE, f"another write failed ({error.message}): try again")
        group = () if failed is None else failed.group
        for pending in self._line.clear():
            pending.end(error if pending in group else others)
        self._requests.clear()
        self._overlay.reset(self._state)


def _write_some(items: Sequence[T], start: int, write: Callable[[Transaction, T], None], tx: Transaction) -> int:
    """Write items from `start` on; return the place of the first that is left."""
    for place in range(start, len(items)):
        if tx.is_full:
            return place
        write(tx, items[place])
    return len(items)


def _level(view: View) -> int:
    """Return the feature level that all managers have."""
    return next((cluster.feature_level for cluster in view.all(CLUSTERS)), features.LEVEL)
