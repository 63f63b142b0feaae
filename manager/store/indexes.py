"""Secondary indexes of a table. Buckets are dicts by id, so an update keeps its position and costs O(1)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final, Generic, Protocol, TypeVar

from swarmpy.manager.store.tables import IndexDefinition, MultiIndexDefinition, Row, T

_EMPTY: Final = ()

T_co = TypeVar("T_co", bound=Row, covariant=True)


class RowIndex(Protocol[T_co]):
    """The read interface of an index."""

    def find(self, key: str) -> Collection[T_co]: ...
    def count(self, key: str) -> int: ...


class KeyIndex(Generic[T]):
    """Index of rows by a single key."""

    __slots__ = ("_buckets", "_key", "_normalize")

    def __init__(self, definition: IndexDefinition[T]) -> None:
        self._key = definition.key
        self._normalize = definition.normalize
        self._buckets: dict[str, dict[str, T]] = {}

    def find(self, key: str) -> Collection[T]:
        bucket = self._buckets.get(self._normalize(key) if self._normalize else key)
        return _EMPTY if bucket is None else bucket.values()

    def count(self, key: str) -> int:
        return len(self.find(key))

    def load(self, rows: Iterable[T]) -> None:
        """Add rows that are new."""
        buckets, key_of = self._buckets, self._key
        for row in rows:
            key = key_of(row)
            bucket = buckets.get(key)
            if bucket is None:
                buckets[key] = {row.id: row}
            else:
                bucket[row.id] = row

    def remove(self, row: T) -> None:
        key = self._key(row)
        bucket = self._buckets[key]
        del bucket[row.id]
        if not bucket:
            del self._buckets[key]

    def replace(self, pairs: Iterable[tuple[T, T]]) -> None:
        """Replace rows, given (old, new) pairs."""
        buckets, key_of = self._buckets, self._key
        for before, row in pairs:
            key = key_of(row)
            if key == key_of(before):
                buckets[key][row.id] = row
            else:
                self.remove(before)
                self.load((row,))


class MultiKeyIndex(Generic[T]):
    """Index of rows by each of their keys."""

    __slots__ = ("_buckets", "_keys")

    def __init__(self, definition: MultiIndexDefinition[T]) -> None:
        self._keys = definition.keys
        self._buckets: dict[str, dict[str, T]] = {}

    def find(self, key: str) -> Collection[T]:
        bucket = self._buckets.get(key)
        return _EMPTY if bucket is None else bucket.values()

    def count(self, key: str) -> int:
        return len(self.find(key))

    def load(self, rows: Iterable[T]) -> None:
        """Add rows that are new."""
        for row in rows:
            for key in self._keys(row):
                self._buckets.setdefault(key, {})[row.id] = row

    def remove(self, row: T) -> None:
        for key in self._keys(row):
            bucket = self._buckets[key]
            del bucket[row.id]
            if not bucket:
                del self._buckets[key]

    def replace(self, pairs: Iterable[tuple[T, T]]) -> None:
        """Replace rows, given (old, new) pairs."""
        for before, row in pairs:
            self.remove(before)
            self.load((row,))


class _RowsBySlot(Generic[T]):
    """The rows of one key, by slot. Most slots hold one row, which is stored directly instead of in a dict."""

    __slots__ = ("count", "slots")

    def __init__(self) -> None:
        self.count = 0
        self.slots: dict[int | str, T | dict[str, T]] = {}


class SlotIndex(Generic[T]):
    """Two-level index of rows by key and by slot. `by_slot` looks rows up by `<key>/<slot>`."""

    __slots__ = ("_groups", "_key", "_slot", "by_slot")

    def __init__(self, definition: IndexDefinition[T], slot: Callable[[T], int | str]) -> None:
        self._key = definition.key
        self._slot = slot
        self._groups: dict[str, _RowsBySlot[T]] = {}
        self.by_slot: RowIndex[T] = _SlotIndexView(self._groups)

    def find(self, key: str) -> Collection[T]:
        group = self._groups.get(key)
        if group is None:
            return _EMPTY
        found: list[T] = []
        for entry in group.slots.values():
            if isinstance(entry, dict):
                found.extend(entry.values())
            else:
                found.append(entry)
        return found

    def count(self, key: str) -> int:
        group = self._groups.get(key)
        return 0 if group is None else group.count

    def load(self, rows: Iterable[T]) -> None:
        """Add rows that are new."""
        groups, key_of, slot_of = self._groups, self._key, self._slot
        for row in rows:
            key = key_of(row)
            group = groups.get(key)
            if group is None:
                group = groups[key] = _RowsBySlot()
            group.count += 1
            slots, slot = group.slots, slot_of(row)
            entry = slots.get(slot)
            if entry is None:
                slots[slot] = row
            elif isinstance(entry, dict):
                entry[row.id] = row
            else:
                slots[slot] = {entry.id: entry, row.id: row}

    def remove(self, row: T) -> None:
        key = self._key(row)
        group = self._groups[key]
        group.count -= 1
        if not group.count:
            del self._groups[key]
            return
        slot = self._slot(row)
        entry = group.slots[slot]
        if not isinstance(entry, dict):
            del group.slots[slot]
            return
        del entry[row.id]
        if len(entry) == 1:
            (group.slots[slot],) = entry.values()

    def replace(self, pairs: Iterable[tuple[T, T]]) -> None:
        """Replace rows, given (old, new) pairs."""
        groups, key_of, slot_of = self._groups, self._key, self._slot
        for before, row in pairs:
            group, slot = groups.get(key_of(row)), slot_of(row)
            entry = None if group is None else group.slots.get(slot)
            if group is not None and entry is before:
                group.slots[slot] = row
            elif isinstance(entry, dict) and row.id in entry:
                entry[row.id] = row
            else:
                self.remove(before)
                self.load((row,))


class _SlotIndexView(Generic[T]):
    """View of a `SlotIndex` that is keyed by `<key>/<slot>`."""

    __slots__ = ("_groups",)

    def __init__(self, groups: dict[str, _RowsBySlot[T]]) -> None:
        self._groups = groups

    def find(self, key: str) -> Collection[T]:
        outer, _, slot = key.rpartition("/")
        group = self._groups.get(outer)
        if group is None:
            return _EMPTY
        entry = group.slots.get(slot)
        if entry is None and slot.isdecimal():
            entry = group.slots.get(int(slot))
        if entry is None:
            return _EMPTY
        return entry.values() if isinstance(entry, dict) else (entry,)

    def count(self, key: str) -> int:
        return len(self.find(key))
