"""Store transactions: validation, read-your-writes and rollback."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Protocol

import msgspec

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.store.codec import EncodedChange, encode_change
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.limits import StoreLimits
from swarmpy.manager.store.overlay import PendingWritesView, RowKey
from swarmpy.manager.store.tables import T, Table
from swarmpy.manager.store.view import StoreView


class Transaction(StoreView, Protocol):
    """A View that reads its own writes. `revision` is the one that it will have once it is applied."""

    @property
    def is_full(self) -> bool:
        """Whether further writes should go into another transaction. While this is false, one more row always fits."""

    def size(self, table: Table[T]) -> int:
        """Return the number of rows. Unlike `all`, this does not copy a table that has pending writes."""

    def create(self, table: Table[T], obj: T) -> T:
        """Add a row and return it with its version. Raises ALREADY_EXISTS for a duplicate id or unique key."""

    def update(self, table: Table[T], obj: T) -> T:
        """Replace a row and return it with its new version, which is this transaction's `revision`.

        Raises OUT_OF_SEQUENCE if `obj.version` is not the row's current version, and NOT_FOUND if there is no such row.
        """

    def delete(self, table: Table[T], row_id: str) -> None:
        """Delete a row. Raises NOT_FOUND if there is no such row."""

    def changes(self) -> list[RowChange[Any]]:
        """Return the net changes so far, in the order in which the rows were first written."""


class OverlayTransaction:
    """A Transaction that writes into the overlay at once and remembers how to undo that."""

    __slots__ = ("_deleted", "_done", "_encoded", "_limits", "_overlay", "_size_bytes", "_touched", "revision")

    def __init__(self, overlay: PendingWritesView, limits: StoreLimits) -> None:
        self._overlay, self._limits = overlay, limits
        self._size_bytes = 0
        self._encoded: dict[RowKey, EncodedChange] = {}
        self.revision = overlay.revision + 1
        self._touched: dict[RowKey, tuple[Any, int | None]] = {}
        self._deleted: set[RowKey] = set()
        self._done = False

    @property
    def is_full(self) -> bool:
        limits = self._limits
        return len(self._touched) >= limits.changes or self._size_bytes >= limits.size_bytes // 4

    def get(self, table: Table[T], row_id: str) -> T | None:
        return self._overlay.get(table, row_id)

    def all(self, table: Table[T]) -> Collection[T]:
        return self._overlay.all(table)

    def find(self, table: Table[T], index: str, key: str) -> Collection[T]:
        return self._overlay.find(table, index, key)

    def count(self, table: Table[T], index: str, key: str) -> int:
        return self._overlay.count(table, index, key)

    def size(self, table: Table[T]) -> int:
        return self._overlay.size(table)

    def after(self, table: Table[T], row_id: str, limit: int) -> list[T]:
        return self._overlay.after(table, row_id, limit)

    def create(self, table: Table[T], obj: T) -> T:
        if self._overlay.get(table, obj.id) is not None:
            raise SwarmError(Code.ALREADY_EXISTS, f"a {table.noun} with the id {obj.id} already exists")
        return self._write(table, obj, None)

    def update(self, table: Table[T], obj: T) -> T:
        stored = self._overlay.get(table, obj.id)
        if stored is None:
            raise not_found(f"{table.noun} {obj.id} does not exist: it may have been removed")
        if stored.version != obj.version:
            raise SwarmError(
                Code.OUT_OF_SEQUENCE,
                f"{table.noun} {obj.id} was modified concurrently (version {stored.version}, the change is based on "
                f"version {obj.version}): read it again and retry the change",
            )
        return self._write(table, obj, stored)

    def delete(self, table: Table[T], row_id: str) -> None:
        stored = self._overlay.get(table, row_id)
        if stored is None:
            raise not_found(f"{table.noun} {row_id} does not exist: it may have been removed already")
        self._change(table, row_id, stored, None)
        self._deleted.add((table, row_id))

    def changes(self) -> list[RowChange[Any]]:
        rows = ((key[0], before, self._overlay.get(*key)) for key, (before, _) in self._touched.items())
        return [RowChange(table, before, after) for table, before, after in rows if before is not after]

    def rollback(self) -> None:
        """Leave the overlay as if nothing had been written."""
        self._done = True
        for key, (row, revision) in self._touched.items():
            self._undo(key, row, revision)

    def finish(self) -> dict[RowKey, EncodedChange]:
        """End the transaction and return its net changes by table and id, encoded."""
        self._done = True
        cancelled_out = [key for key in self._deleted if self._touched[key][0] is None and not self._overlay.get(*key)]
        for key in cancelled_out:
            del self._encoded[key]
            self._undo(key, *self._touched.pop(key))
        return self._encoded

    def _write(self, table: Table[T], obj: T, stored: T | None) -> T:
        for definition in table.indexes:
            if definition.unique:
                name = definition.key(obj)
                if any(other.id != obj.id for other in self._overlay.find(table, definition.name, name)):
                    raise SwarmError(
                        Code.ALREADY_EXISTS,
                        f"a {table.noun} with the {definition.name} {name!r} already exists: choose another",
                    )
        row: T = msgspec.structs.replace(obj, version=self.revision)  # type: ignore[type-var]  # rows are structs
        self._change(table, obj.id, stored, row)
        return row

    def _change(self, table: Table[T], row_id: str, stored: T | None, row: T | None) -> None:
        assert not self._done, "a transaction is over once its function has returned"
        key, encoded = (table, row_id), encode_change(table, row_id, row)
        self._touched.setdefault(key, (stored, self._overlay.write(table, row_id, row, self.revision)))
        self._encoded[key] = encoded
        self._size_bytes += len(encoded.row)

    def _undo(self, key: RowKey, row: Any, revision: int | None) -> None:
        if revision is None:
            self._overlay.drop_writes((key,), self.revision)
        else:
            self._overlay.write(*key, row, revision)
