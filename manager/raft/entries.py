"""The in-memory Raft log: a contiguous range of entries.

Entries are added before they are persisted. `begin_storing` returns what must be written and `end_storing` confirms it.
Only entries that a leader replaced in between are written again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.types import Entry, SnapshotMark

ENTRY_OVERHEAD_BYTES: Final = 24
"""An entry's approximate wire overhead, counted so that many small entries cannot make an oversized message."""


class EntryLog:
    """The entries from `first_index` to `last_index`, plus the term of entry `first_index - 1`.

    Args:
        before_index: the index before the first entry.
        before_term: the term at that index.
        entries: the entries that are already persisted.
    """

    def __init__(self, before_index: int, before_term: int, entries: list[Entry]) -> None:
        self._before_index, self._before_term, self._entries = before_index, before_term, entries
        self._stable = self._storing = self.last_index

    @classmethod
    def from_replay(cls, mark: SnapshotMark, entries: list[Entry]) -> EntryLog:
        """Build the log from replayed entries: all after the snapshot, and some before it for slow followers."""
        if entries and entries[0].index <= mark.index:
            first = entries[0]
            return cls(first.index, first.term, entries[1:])
        return cls(mark.index, mark.term, entries)

    @property
    def first_index(self) -> int:
        return self._before_index + 1

    @property
    def last_index(self) -> int:
        return self._before_index + len(self._entries)

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self._before_term

    @property
    def stable_index(self) -> int:
        """The index up to which all entries are persisted."""
        return self._stable

    @property
    def has_unstable_entries(self) -> bool:
        """Whether there are entries that are not stored yet."""
        return self._stable < self._before_index + len(self._entries)

    def term(self, index: int) -> int:
        """Return the term of entry `index`.

        Raises:
            SwarmError: COMPACTED, the entry is no longer held; NOT_FOUND, there is no such entry yet.
        """
        if index == self._before_index:
            return self._before_term
        if index < self._before_index:
            raise SwarmError(
                Code.COMPACTED,
                f"entry {index} is compacted; the first available one is {self.first_index}: use a snapshot",
            )
        if index > self.last_index:
            raise SwarmError(Code.NOT_FOUND, f"there is no entry {index}; the last one is {self.last_index}")
        return self._entries[index - self.first_index].term

    def matches(self, index: int, term: int) -> bool:
        """Return whether entry `index` has the given `term`, in which case all earlier entries match too (5.3)."""
        return self._before_index <= index <= self.last_index and self.term(index) == term

    def is_behind(self, term: int, index: int) -> bool:
        """Return whether a log that ends with (`term`, `index`) is at least as up to date as this one (5.4.1)."""
        return (term, index) >= (self.last_term, self.last_index)

    def find_conflict_by_term(self, term: int, index: int) -> tuple[int, int]:
        """Return (index, term) of the last entry up to `index` whose term is at most `term`.

        This log cannot match another log, whose entry `index` has `term`, beyond the returned entry. A leader uses
        this to skip whole terms. If the search reaches compacted entries, the returned term is 0.
        """
        index = min(index, self.last_index)
        while index >= self._before_index:
            found = self.term(index)
            if found <= term:
                return index, found
            index -= 1
        return max(index, 0), 0

    def slice(
        self, first: int, last: int, *, max_entries: int | None = None, max_bytes: int | None = None
    ) -> tuple[Entry, ...]:
        """Return entries `first` to `last` inclusive, truncated to the limits but never to zero entries."""
        if first > last:
            return ()
        assert first >= self.first_index and last <= self.last_index, f"no entries {first} to {last}"
        start, stop = first - self.first_index, last - self.first_index + 1
        if max_entries is not None:
            stop = min(stop, start + max_entries)
        if max_bytes is not None:
            stop = _limit_size(self._entries, start, stop, max_bytes)
        return tuple(self._entries[start:stop])

    def tail_start(self, last: int, max_entries: int, max_bytes: int) -> int:
        """Return the first index of the longest range of entries that ends at `last` and fits both limits.

        If no entry fits, return `last + 1`.
        """
        first, size_bytes = last + 1, 0
        while first > max(self.first_index, last + 1 - max_entries):
            size_bytes += len(self._entries[first - 1 - self.first_index].data) + ENTRY_OVERHEAD_BYTES
            if size_bytes > max_bytes:
                break
            first -= 1
        return first

    def append(self, entry: Entry) -> None:
        """Add the next entry."""
        assert entry.index == self.last_index + 1, f"entry {entry.index} does not follow {self.last_index}"
        self._entries.append(entry)

    def differing(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the suffix of `entries` that starts at the first one missing from this log."""
        for position, entry in enumerate(entries):
            if not self.matches(entry.index, entry.term):
                return entries[position:]
        return ()

    def replace_tail(self, entries: Sequence[Entry]) -> None:
        """Truncate the log at the index of the first of `entries`, and append them."""
        first = entries[0].index
        assert self.first_index <= first <= self.last_index + 1, f"entry {first} does not follow {self.last_index}"
        del self._entries[first - self.first_index :]
        self._stable, self._storing = min(self._stable, first - 1), min(self._storing, first - 1)
        self._entries.extend(entries)

    def begin_storing(self) -> tuple[Entry, ...]:
        """Return the entries that are not yet persisted. Call `end_storing` after writing them."""
        self._storing = self.last_index
        return tuple(self._entries[self._stable - self._before_index :])

    def end_storing(self) -> None:
        """Mark the entries from `begin_storing` as persisted, except those that were replaced since."""
        self._stable = max(self._stable, self._storing)

    def restart(self, mark: SnapshotMark) -> None:
        """Discard all entries and continue from a snapshot."""
        self._before_index, self._before_term, self._entries = mark.index, mark.term, []
        self._stable = self._storing = mark.index

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`, keeping its term. Does nothing if they are already compacted."""
        if index > self._before_index:
            self._before_term = self.term(index)
            del self._entries[: index - self._before_index]
            self._before_index = index


def _limit_size(entries: Sequence[Entry], start: int, stop: int, max_bytes: int) -> int:
    size = 0
    for position in range(start, stop):
        size += len(entries[position].data) + ENTRY_OVERHEAD_BYTES
        if size > max_bytes and position > start:
            return position
    return stop
