"""The WAL's invariants, and the state that its records add up to.

New entries may replace an uncommitted tail, and a leader's snapshot may restart the log. Nothing else is ever undone.
`WalEndState` enforces this on write and `LogStateRebuilder` on read.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from swarmpy.manager.raft.log.records import BadRecordError
from swarmpy.manager.raft.types import ABSTAINS, NO_MEMBER, Entry, LogMetadata, PersistentRaftState, SnapshotMark


@dataclass(frozen=True, slots=True)
class WalEndState:
    """The state at the end of the WAL, against which each new frame is validated."""

    last_index: int
    hard_state: PersistentRaftState
    mark: SnapshotMark

    @property
    def committed(self) -> int:
        """The highest index that is recorded on disk as committed."""
        return max(self.hard_state.commit, self.mark.index)

    def after(
        self,
        entries: Sequence[Entry],
        hard_state: PersistentRaftState | None,
        mark: SnapshotMark | None,
        *,
        restarts: bool,
    ) -> WalEndState | str:
        """Return the WAL's end state after appending these records, or an error message if they are invalid."""
        last = self.last_index
        if entries:
            first, last = entries[0].index, entries[-1].index
            if first > self.last_index + 1 or last - first + 1 != len(entries):
                return f"entries {first} to {last}, {len(entries)} of them, after entry {self.last_index}"
            if first <= self.committed:
                return f"entry {first} again: entries up to {self.committed} are committed"
        if mark is not None:
            if restarts and mark.index <= self.committed:
                return f"to restart at entry {mark.index}: entries up to {self.committed} are committed"
            last = mark.index if restarts else last
            if not self.mark.index <= mark.index <= last:
                return (
                    f"a snapshot at entry {mark.index}: the last one is at {self.mark.index}, the last entry is {last}"
                )
        hard = hard_state or self.hard_state
        if hard.commit > last:
            return f"entry {hard.commit} as committed: the last one is {last}"
        return self._check_hard_state(hard) or WalEndState(last, hard, mark or self.mark)

    def _check_hard_state(self, new: PersistentRaftState) -> str | None:
        """Return an error message if `new` lowers the term or changes a vote, and None otherwise."""
        old = self.hard_state
        if new.term < old.term:
            return f"term {new.term}: term {old.term} is stored"
        if new.term == old.term and old.vote not in (NO_MEMBER, ABSTAINS, new.vote) and new.vote != ABSTAINS:
            return f"a vote for member {new.vote} in term {new.term}: it already voted for member {old.vote}"
        return None


class LogStateRebuilder:
    """A `records.WalRecordSink` that rebuilds the log's state from its records.

    Args:
        last_index: the index just before the first entry to be read.
    """

    def __init__(self, last_index: int) -> None:
        self.metadata: LogMetadata | None = None
        self.hard_state = PersistentRaftState()
        self.mark = SnapshotMark()
        self.entries: list[Entry] = []
        self.last_index = last_index
        self.restarts = 0

    def on_metadata(self, metadata: LogMetadata) -> None:
        if self.metadata not in (None, metadata):
            raise BadRecordError(f"the log's owner changes from {self.metadata} to {metadata}")
        self.metadata = metadata

    def on_hard_state(self, hard_state: PersistentRaftState) -> None:
        self.hard_state = hard_state

    def on_entry(self, entry: Entry) -> None:
        """Append, or replace the tail from `entry.index` on, as a new leader's entries do."""
        index = entry.index
        if index != self.last_index + 1:
            self._truncate(index)
        self.entries.append(entry)
        self.last_index = index

    def on_mark(self, mark: SnapshotMark, *, restarts: bool) -> None:
        """Record a snapshot's metadata. `restarts` drops all entries; otherwise they are kept for slow followers."""
        if restarts:
            self.entries.clear()
            self.last_index = mark.index
            self.restarts += 1
        if not self.mark.index <= mark.index <= self.last_index:
            details = f"the last one is at {self.mark.index}, and the log ends with entry {self.last_index}"
            raise BadRecordError(f"a snapshot is at entry {mark.index}; {details}")
        self.mark = mark

    def _truncate(self, index: int) -> None:
        if index > self.last_index:
            raise BadRecordError(f"entry {index} follows entry {self.last_index}")
        if index <= (committed := max(self.hard_state.commit, self.mark.index)):
            raise BadRecordError(
                f"entry {index} follows entry {self.last_index}, but {committed} was already committed"
            )
        # If `index` is in a segment that has been deleted, all loaded entries are replaced.
        kept = max(0, index - self.entries[0].index) if self.entries else 0
        del self.entries[kept:]

    def gap(self) -> str | None:
        """Return an error message if entries are missing between the snapshot and the log, and None otherwise."""
        first = self.entries[0].index if self.entries else self.last_index + 1
        return f"entries {self.mark.index + 1} to {first - 1} are missing" if first > self.mark.index + 1 else None
