"""Group commit: queues transactions, batches them into log entries and reports their outcomes."""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field
from typing import Any

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.codec import EncodedTransaction, changes_bytes, digest_of, encode_entry
from swarmpy.manager.store.limits import StoreLimits
from swarmpy.manager.store.overlay import RowKey


@dataclass(eq=False, slots=True)
class PendingTransaction:
    """A transaction that has run on the overlay but is not applied yet. `outcome` resolves to None or to an error."""

    revision: int
    transaction: EncodedTransaction
    keys: list[RowKey]
    result: Any
    outcome: asyncio.Future[SwarmError | None]
    changes: int = field(init=False)
    size_bytes: int = field(init=False)

    def __post_init__(self) -> None:
        transaction = self.transaction
        self.changes = len(transaction.changes)
        self.size_bytes = len(transaction.result) + changes_bytes(transaction.changes)

    def resolve(self, error: SwarmError | None) -> None:
        if not self.outcome.done():
            self.outcome.set_result(error)

    async def wait(self) -> Any:
        """Return the result once the transaction is applied, or raise its error."""
        # Several callers may wait for one transaction; cancelling one must not cancel the others.
        error = await asyncio.shield(self.outcome)
        if error is not None:
            raise SwarmError(error.code, error.message, retryable=error.retryable, reason=error.reason) from error
        return self.result


@dataclass(eq=False, slots=True)
class ProposedEntry:
    """An entry that has been proposed to the log."""

    data: bytes
    digest: bytes
    group: list[PendingTransaction]


class TransactionQueue:
    """The ordered queue of unapplied transactions: those in proposed entries, then those still waiting.

    When idle, a transaction is proposed immediately. Transactions that arrive while an entry is in flight are batched
    into the next one. A full batch is proposed without waiting.
    """

    def __init__(self, limits: StoreLimits) -> None:
        self._limits = limits
        self._in_flight: deque[ProposedEntry] = deque()
        self._waiting: deque[PendingTransaction] = deque()
        self._waiting_changes = 0
        self._waiting_bytes = 0

    @property
    def tail(self) -> PendingTransaction | None:
        """The newest transaction that is not applied yet."""
        if self._waiting:
            return self._waiting[-1]
        return self._in_flight[-1].group[-1] if self._in_flight else None

    @property
    def is_full(self) -> bool:
        """Whether the queue is too long to accept user writes."""
        limits = self._limits
        return len(self._waiting) >= limits.transactions_waiting or self._waiting_bytes >= limits.waiting_bytes

    def check(self, pending: PendingTransaction) -> None:
        """Raise RESOURCE_EXHAUSTED if a transaction is too large for any entry."""
        limits = self._limits
        max_bytes = limits.size_bytes if pending.transaction.request_id else 2 * limits.size_bytes
        if pending.changes > limits.changes:
            problem = f"changes {pending.changes} objects, the limit is {limits.changes}: split it up"
        elif pending.size_bytes > max_bytes:
            problem = f"takes {pending.size_bytes} bytes, the limit is {max_bytes}: make its objects smaller"
        else:
            return
        raise SwarmError(Code.RESOURCE_EXHAUSTED, f"a transaction {problem}", retryable=False)

    def enqueue(self, pending: PendingTransaction) -> None:
        self._waiting.append(pending)
        self._waiting_changes += pending.changes
        self._waiting_bytes += pending.size_bytes

    def next_entry(self, applied_digest: bytes) -> ProposedEntry | None:
        """Build the next entry to propose, or return None if none is due."""
        if not self._waiting or len(self._in_flight) >= self._limits.entries_in_flight:
            return None
        limits = self._limits
        full = self._waiting_changes >= limits.changes or self._waiting_bytes >= limits.size_bytes
        if self._in_flight and not full:
            return None
        group = self._take_group()
        parent = self._in_flight[-1].digest if self._in_flight else applied_digest
        data = encode_entry(parent, group[0].revision, [pending.transaction for pending in group])
        entry = ProposedEntry(data, digest_of(data), group)
        self._in_flight.append(entry)
        return entry

    def pop_applied(self, data: bytes) -> ProposedEntry | None:
        """Pop and return the oldest in-flight entry if its bytes equal `data`."""
        if self._in_flight and self._in_flight[0].data == data:
            return self._in_flight.popleft()
        return None

    def is_in_flight(self, entry: ProposedEntry) -> bool:
        return entry in self._in_flight

    def clear(self) -> list[PendingTransaction]:
        """Empty the queue, and return all its transactions, oldest first."""
        dropped = [pending for entry in self._in_flight for pending in entry.group]
        dropped.extend(self._waiting)
        self._in_flight.clear()
        self._waiting.clear()
        self._waiting_changes = self._waiting_bytes = 0
        return dropped

    def _take_group(self) -> list[PendingTransaction]:
        group: list[PendingTransaction] = []
        changes = size_bytes = 0
        while self._waiting:
            head = self._waiting[0]
            changes += head.changes
            size_bytes += head.size_bytes
            if group and (changes > self._limits.changes or size_bytes > self._limits.size_bytes):
                changes -= head.changes
                size_bytes -= head.size_bytes
                break
            group.append(self._waiting.popleft())
        self._waiting_changes -= changes
        self._waiting_bytes -= size_bytes
        return group
