"""Pending writes layered over the applied state, so that later transactions can read them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, cast

from swarmpy.manager.store.rows import TableRows
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import T, Table

RowKey = tuple[Table[Any], str]


class _PendingTableRows:
    """One table's uncommitted rows. `shadow` maps each written or deleted id to the latest revision that touched it.

    Rows are indexed lazily on the first lookup by key, since most are applied before that happens.
    """

    __slots__ = ("_indexed", "_table", "rows", "shadow", "unindexed")

    def __init__(self, table: Table[Any]) -> None:
        self._table = table
        self._indexed: TableRows[Any] | None = None
        self.rows: dict[str, Any] = {}
        self.shadow: dict[str, int] = {}
        self.unindexed: dict[str, Any] = {}

    @property
    def indexed(self) -> TableRows[Any]:
        if self._indexed is None:
            self._indexed = TableRows(self._table)
        if self.unindexed:
            self._indexed.put_all(list(self.unindexed.values()))
            self.unindexed.clear()
        return self._indexed

    def remove(self, row_id: str) -> None:
        self.rows.pop(row_id, None)
        self.unindexed.pop(row_id, None)
        if self._indexed is not None:
            self._indexed.remove(row_id)


class PendingWritesView:
    """A View of applied state plus pending writes. `revision` is that of the last pending transaction."""

    __slots__ = ("_layers", "_state", "revision")

    def __init__(self, state: StoreState) -> None:
        self._state = state
        self._layers: dict[Table[Any], _PendingTableRows] = {}
        self.revision = state.revision

    def get(self, table: Table[T], row_id: str) -> T | None:
        layer = self._layers.get(table)
        if layer is not None and row_id in layer.shadow:
            return layer.rows.get(row_id)
        return self._state.tables[table].get(row_id)

    def all(self, table: Table[T]) -> Collection[T]:
        base = self._state.rows(table).all()
        layer = self._layers.get(table)
        return base if layer is None else _merge_rows(layer, base, cast("Collection[T]", layer.rows.values()))

    def find(self, table: Table[T], index: str, key: str) -> Collection[T]:
        base = self._state.rows(table).find(index, key)
        layer = self._layers.get(table)
        return base if layer is None else _merge_rows(layer, base, cast("TableRows[T]", layer.indexed).find(index, key))

    def count(self, table: Table[T], index: str, key: str) -> int:
        if table not in self._layers:
            return self._state.rows(table).count(index, key)
        return len(self.find(table, index, key))

    def size(self, table: Table[T]) -> int:
        base, layer = self._state.rows(table), self._layers.get(table)
        if layer is None:
            return len(base)
        return len(base) - sum(row_id in base for row_id in layer.shadow) + len(layer.rows)

    def after(self, table: Table[T], row_id: str, limit: int) -> list[T]:
        base = self._state.rows(table)
        layer = self._layers.get(table)
        if layer is None:
            return base.after(row_id, limit)
        pending = cast("TableRows[T]", layer.indexed)
        below = (candidate_id for candidate_id in base.ids_after(row_id) if candidate_id not in layer.shadow)
        ids: Iterator[str] = merge(below, pending.ids_after(row_id))
        rows = (pending.get(candidate_id) or base.get(candidate_id) for candidate_id in islice(ids, limit))
        return [row for row in rows if row is not None]

    def write(self, table: Table[T], row_id: str, row: T | None, revision: int) -> int | None:
        """Add a pending row, or a deletion if `row` is None.

        Return the revision of the pending write that this write replaces, if any.
        """
        layer = self._layers.get(table)
        if layer is None:
            layer = self._layers[table] = _PendingTableRows(table)
        shadowed, layer.shadow[row_id] = layer.shadow.get(row_id), revision
        if row is None:
            layer.remove(row_id)
        else:
            layer.rows[row_id] = layer.unindexed[row_id] = row
        return shadowed

    def drop_writes(self, keys: Iterable[RowKey], revision: int) -> None:
        """Drop the pending writes of an applied or undone revision, unless later revisions overwrote them."""
        for table, row_id in keys:
            layer = self._layers.get(table)
            if layer is not None and layer.shadow.get(row_id) == revision:
                del layer.shadow[row_id]
                layer.remove(row_id)
                if not layer.shadow:
                    del self._layers[table]

    def reset(self, state: StoreState) -> None:
        """Drop all pending writes and use `state` as the new base."""
        self._state = state
        self._layers.clear()
        self.revision = state.revision


def _merge_rows(layer: _PendingTableRows, base: Collection[T], pending: Collection[T]) -> list[T]:
    shadow = layer.shadow
    rows = [row for row in base if row.id not in shadow]
    rows.extend(pending)
    return rows
