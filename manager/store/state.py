"""The applied state, which is identical on every manager after the same log entries.

Besides the tables, it has the results of recent requests, which make retries after an unknown outcome idempotent. Row
fields are interned: a million decoded tasks share most of their strings, timestamps and ports.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from itertools import repeat
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import force_setattr

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store import codec
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.rows import TableRows
from swarmpy.manager.store.tables import TABLES, T, Table

GENESIS: Final = bytes(codec.DIGEST_BYTES)

MAX_RESULTS: Final = 10_000
"""How many request results are cached. All managers must agree, so a change requires a new log entry format.

The limit counts requests rather than revisions: control loops write thousands of revisions a second and must not evict
results that a client may still retry.
"""

MAX_RESULT_BYTES: Final = 64 * 1024 * 1024
"""The maximum total size of the cached request results.

A result is normally small, but those stored by early releases contain whole rows.
"""

_INTERN_POOL_SIZE: Final = 65_536


class RequestResultCache:
    """Encoded results by request id, oldest first."""

    __slots__ = ("_max_bytes", "_results", "_size_bytes")

    def __init__(self, max_bytes: int = MAX_RESULT_BYTES) -> None:
        self._max_bytes = max_bytes
        self._results: OrderedDict[str, bytes] = OrderedDict()
        self._size_bytes = 0

    def get(self, request_id: str) -> bytes | None:
        return self._results.get(request_id)

    def add(self, request_id: str, result: bytes) -> None:
        """Store a result, evicting the oldest ones beyond the limits."""
        self._size_bytes += len(result) - len(self._results.pop(request_id, b""))
        self._results[request_id] = result
        while len(self._results) > MAX_RESULTS or self._size_bytes > self._max_bytes:
            self._size_bytes -= len(self._results.popitem(last=False)[1])

    def dump(self) -> list[tuple[str, bytes]]:
        """Return all (request id, result) pairs, oldest first."""
        return list(self._results.items())

    def load(self, entries: Iterable[tuple[str, bytes]]) -> None:
        """Restore the results of earlier requests from (request id, result) pairs, as `dump` returns them."""
        for request_id, result in entries:
            self.add(request_id, result)


class FieldInterner:
    """Interns a table's `shared_texts` and `shared_values` fields in newly decoded rows.

    Strings use `sys.intern`, which frees them with their last reference. Other values use one pool per field, because
    values of different types can be equal (1 and 1.0) and must not be mixed up.
    """

    __slots__ = ("_texts", "_values")

    def __init__(self, table: Table[Any]) -> None:
        self._texts = [(field, attrgetter(field)) for field in table.shared_texts]
        self._values: list[tuple[str, attrgetter[Any], dict[Any, Any]]] = [
            (field, attrgetter(field), {}) for field in table.shared_values
        ]

    def intern(self, rows: Sequence[Any]) -> None:
        """Intern the fields of rows in place.

        The rows must not be referenced elsewhere yet; their values stay equal.
        """
        # Iterating field by field is three times as fast as row by row.
        for field, get in self._texts:
            for row in filter(get, rows):
                force_setattr(row, field, sys.intern(get(row)))
        for field, get, pool in self._values:
            for row in filter(get, rows):
                value = get(row)
                force_setattr(row, field, pool.setdefault(value, value))
            if len(pool) > _INTERN_POOL_SIZE:
                pool.clear()


class StoreState:
    """The tables, revision, request ids, and the digest of the chain of applied entries.

    Attributes:
        revision: the revision of the last transaction.
        index: the index of the last applied log entry.
        digest: the parent digest that the next entry must carry.
    """

    __slots__ = ("_sharing", "digest", "index", "requests", "revision", "tables")

    def __init__(self) -> None:
        self.revision = 0
        self.index = 0
        self.digest = GENESIS
        self.requests = RequestResultCache()
        self._sharing = {table: FieldInterner(table) for table in TABLES}
        self.tables: Mapping[Table[Any], TableRows[Any]] = {table: TableRows(table) for table in TABLES}

    def rows(self, table: Table[T]) -> TableRows[T]:
        return self.tables[table]

    def interner(self, table: Table[Any]) -> FieldInterner:
        return self._sharing[table]

    def apply(self, index: int, data: bytes) -> list[Commit] | None:
        """Apply an entry and return its commits. Deterministic: the result depends only on the state and `data`.

        Returns None if the entry is skipped because it is not based on exactly this state, as when its leader's earlier
        entries were lost or superseded. Every manager skips the same entries.

        Raises:
            SwarmError: CORRUPT or NOT_SUPPORTED; no part of the entry is applied.
        """
        if index <= self.index:
            raise SwarmError(Code.INTERNAL, f"log entry {index} was passed to the store after entry {self.index}")
        if codec.parent_of(data) != self.digest:
            self.index = index
            return None
        body = codec.decode_body(data)
        if body.revision != self.revision + 1:
            raise SwarmError(
                Code.CORRUPT,
                f"log entry {index} has revision {body.revision} after {self.revision}: "
                f"expected revision {self.revision + 1}",
            )
        # Decode the whole entry before applying any of it, so that a bad entry leaves the state unchanged.
        decoded = [codec.decode_changes(transaction.changes) for transaction in body.transactions]
        commits = []
        for transaction, runs in zip(body.transactions, decoded, strict=True):
            self.revision += 1
            done = [change for run in runs for change in self._apply_run(run)]
            replaced_bytes = codec.rows_bytes([change.before for change in done])
            commits.append(Commit(self.revision, tuple(done), replaced_bytes))
            if transaction.request_id:
                self.requests.add(transaction.request_id, transaction.result)
        self.index = index
        self.digest = codec.digest_of(data)
        return commits

    def _apply_run(self, run: codec.TableChangeBatch) -> Iterable[RowChange[Any]]:
        table, rows = run.table, self.tables[run.table]
        if run.deleted:
            return [RowChange(table, rows.remove(row_id), None) for row_id in run.deleted]
        self._sharing[table].intern(run.rows)
        return map(RowChange, repeat(table), rows.put_all(run.rows), run.rows)
