"""Secondary indexes of a table. Buckets are dicts by id, so an update keeps its position and costs O(1)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final, Generic, Protocol, TypeVar

from swarmpy.manager.store.tables import IndexDefinition, Row, T

_NOTHING: Final = ()

T_co = TypeVar("T_co", bound=Row, covariant=True)


class RowIndex(Protocol[T_co]):
    """The read interface of an index."""

    def find(self, key: str) -> Collection[T_co]: ...
    def count(self, key: str) -> int: ...


class KeyIndex(Generic[T]):
    """Index of rows by a single key."""

    __slots__ = ("_buckets", "_key", "_normalize")

    def __init__(self, by: IndexDefinition[T]) -> None:
        self._key = by.key
        self._normalize = by.normalize
        self._buckets: dict[str, dict[str, T]] = {}

    def find(self, key: str) -> Collection[T]:
        bucket = self._buckets.get(self._normalize(key) if self._normalize else key)
        return _NOTHING if bucket is None else bucket.values()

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


class _Group(Generic[T]):
    """The rows of one key, by slot. Most slots hold one row, which is stored directly instead of in a dict."""

    __slots__ = ("count", "places")

    def __init__(self) -> None:
        self.count = 0
        self.places: dict[int | str, T | dict[str, T]] = {}


class PlaceIndex(Generic[T]):
    """Two-level index of rows by key and by slot (`place`). `places` looks rows up by `<key>/<place>`."""

    __slots__ = ("_groups", "_key", "_place", "places")

    def __init__(self, by: IndexDefinition[T], place: Callable[[T], int | str]) -> None:
        self._key = by.key
        self._place = place
        self._groups: dict[str, _Group[T]] = {}
        self.places: RowIndex[T] = _Places(self._groups)

    def find(self, key: str) -> Collection[T]:
        group = self._groups.get(key)
        if group is None:
            return _NOTHING
        found: list[T] = []
        for held in group.places.values():
            if isinstance(held, dict):
                found.extend(held.values())
            else:
                found.append(held)
        return found

    def count(self, key: str) -> int:
        group = self._groups.get(key)
        return 0 if group is None else group.count

    def load(self, rows: Iterable[T]) -> None:
        """Add rows that are new."""
        groups, key_of, place_of = self._groups, self._key, self._place
        for row in rows:
            key = key_of(row)
            group = groups.get(key)
            if group is None:
                group = groups[key] = _Group()
            group.count += 1
            places, place = group.places, place_of(row)
            held = places.get(place)
            if held is None:
                places[place] = row
            elif isinstance(held, dict):
                held[row.id] = row
            else:
                places[place] = {held.id: held, row.id: row}

    def remove(self, row: T) -> None:
        key = self._key(row)
        group = self._groups[key]
        group.count -= 1
        if not group.count:
            del self._groups[key]
            return
        place = self._place(row)
        held = group.places[place]
        if not isinstance(held, dict):
            del group.places[place]
            return
        del held[row.id]
        if len(held) == 1:
            (group.places[place],) = held.values()

    def replace(self, pairs: Iterable[tuple[T, T]]) -> None:
        """Replace rows, given (old, new) pairs."""
        groups, key_of, place_of = self._groups, self._key, self._place
        for before, row in pairs:
            group, place = groups.get(key_of(row)), place_of(row)
            held = None if group is None else group.places.get(place)
            if group is not None and held is before:
                group.places[place] = row
            elif isinstance(held, dict) and row.id in held:
                held[row.id] = row
            else:
                self.remove(before)
                self.load((row,))


class _Places(Generic[T]):
    """View of a `PlaceIndex` that is keyed by `<key>/<place>`."""

    __slots__ = ("_groups",)

    def __init__(self, groups: dict[str, _Group[T]]) -> None:
        self._groups = groups

    def find(self, key: str) -> Collection[T]:
        outer, _, place = key.rpartition("/")
        group = self._groups.get(outer)
        if group is None:
            return _NOTHING
        held = group.places.get(place)
        if held is None and place.isdecimal():
            held = group.places.get(int(place))
        if held is None:
            return _NOTHING
        return held.values() if isinstance(held, dict) else (held,)

    def count(self, key: str) -> int:
        return len(self.find(key))
