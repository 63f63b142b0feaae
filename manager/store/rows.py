"""One table in memory: rows by id, with their indexes and a lazy order for pages."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final, Generic

from swarmpy.manager.store.indexes import KeyIndex, MultiKeyIndex, RowIndex, SlotIndex
from swarmpy.manager.store.tables import T, Table

_MERGE_THRESHOLD: Final = 1024


class SortedIds:
    """The sorted ids of a table, built on first use and maintained incrementally.

    New ids go into a short second list that is merged during reads, and folded into the main list when it grows.
    Removed ids are skipped during reads, and purged once they make up half of the main list.
    """

    __slots__ = ("_fresh", "_fresh_sorted", "_live", "_main", "_removed")

    def __init__(self, live: Collection[str]) -> None:
        """`live` is the table's current set of ids; it is only read."""
        self._live = live
        self._main: list[str] | None = None
        self._fresh: list[str] = []
        self._fresh_sorted = True
        self._removed = 0

    def added(self, ids: Iterable[str]) -> None:
        if self._main is not None:
            self._fresh.extend(ids)
            self._fresh_sorted = False

    def removed(self) -> None:
        if self._main is not None:
            self._removed += 1

    def after(self, row_id: str) -> Iterator[str]:
        """Yield the live ids greater than `row_id`, in order. The iterator is valid until the next change."""
        main = self._ordered()
        old = _iter_from(main, bisect_right(main, row_id))
        if not self._fresh:
            candidates = old
        else:
            if not self._fresh_sorted:
                self._fresh.sort()
                self._fresh_sorted = True
            candidates = merge(old, _iter_from(self._fresh, bisect_right(self._fresh, row_id)))
        last = None
        for candidate_id in candidates:
            # An id that was removed and recreated is in both lists.
            if candidate_id != last and candidate_id in self._live:
                last = candidate_id
                yield candidate_id

    def _ordered(self) -> list[str]:
        main = self._main
        if main is None or len(self._fresh) > max(_MERGE_THRESHOLD, len(main) // 8) or self._removed > len(main) // 2:
            main = self._main = sorted(self._live)
            self._fresh = []
            self._fresh_sorted = True
            self._removed = 0
        return main


def _iter_from(ids: list[str], start: int) -> Iterator[str]:
    for at in range(start, len(ids)):
        yield ids[at]


class TableRows(Generic[T]):
    """Rows by id. Collections that it returns are views: valid until the next change."""

    __slots__ = ("_by_name", "_indexes", "_order", "_rows", "get", "table")

    def __init__(self, table: Table[T]) -> None:
        self.table = table
        self._rows: dict[str, T] = {}
        self.get: Callable[[str], T | None] = self._rows.get
        self._indexes: list[KeyIndex[T] | SlotIndex[T] | MultiKeyIndex[T]] = []
        self._by_name: dict[str, RowIndex[T]] = {}
        self._order = SortedIds(self._rows)
        for definition in table.indexes:
            if definition.slot is None:
                index = KeyIndex(definition)
                self._indexes.append(index)
                self._by_name[definition.name] = index
            else:
                grouped = SlotIndex(definition, definition.slot)
                self._indexes.append(grouped)
                self._by_name[definition.name] = grouped
                self._by_name["slot"] = grouped.by_slot
        for multi_definition in table.multi_indexes:
            multi = MultiKeyIndex(multi_definition)
            self._indexes.append(multi)
            self._by_name[multi_definition.name] = multi

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, row_id: object) -> bool:
        return row_id in self._rows

    def all(self) -> Collection[T]:
        return self._rows.values()

    def copy(self) -> dict[str, T]:
        """Return a shallow copy of the rows by id.

        It is a dict rather than a list because Python up to 3.13 does not track a dict of untracked objects for
        garbage collection.
        """
        return self._rows.copy()

    def find(self, index: str, key: str) -> Collection[T]:
        """Return the rows with that key. KeyError if the table has no such index."""
        return self._by_name[index].find(key)

    def count(self, index: str, key: str) -> int:
        return self._by_name[index].count(key)

    def ids_after(self, row_id: str) -> Iterator[str]:
        """Yield the ids greater than `row_id`, in order."""
        return self._order.after(row_id)

    def after(self, row_id: str, limit: int) -> list[T]:
        return [self._rows[candidate_id] for candidate_id in islice(self.ids_after(row_id), limit)]

    def load(self, rows: Sequence[T]) -> None:
        """Add rows whose ids are new."""
        for row in rows:
            self._rows[row.id] = row
        self._order.added(row.id for row in rows)
        for index in self._indexes:
            index.load(rows)

    def put(self, row: T) -> T | None:
        """Add or replace a row and return the one that was there."""
        return self.put_all((row,))[0]

    def put_all(self, rows: Sequence[T]) -> list[T | None]:
        """Add or replace rows with distinct ids; return the previous row, or None, for each."""
        by_id = self._rows
        previous: list[T | None] = []
        new: list[T] = []
        replaced: list[tuple[T, T]] = []
        for row in rows:
            before = by_id.get(row.id)
            previous.append(before)
            if before is None:
                new.append(row)
            else:
                by_id[row.id] = row
                replaced.append((before, row))
        if replaced:
            for index in self._indexes:
                index.replace(replaced)
        if new:
            self.load(new)
        return previous

    def remove(self, row_id: str) -> T | None:
        """Drop a row and return it; None if there is none."""
        before = self._rows.pop(row_id, None)
        if before is not None:
            self._order.removed()
            for index in self._indexes:
                index.remove(before)
        return before
