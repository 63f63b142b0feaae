"""A record of each member's completed writes, used to detect the loss of durable state."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from swarmpy.manager.raft.types import ABSTAINS, Entry, EntryKind, PersistentRaftState, SnapshotMark


class ViolationError(AssertionError):
    """An invariant was violated. `checker` is its name."""

    def __init__(self, checker: str, sentence: str) -> None:
        super().__init__(f"{checker}: {sentence}")
        self.checker = checker


@dataclass(slots=True)
class Shadow:
    """The state that one member must have persisted, across restarts.

    `terms` maps each stored entry's index to its term, and `changes` holds the indexes of membership changes. `begun`
    has the entries of the write in progress; a crash may leave either them or the entries that they replace.
    `forgotten` is the record up to the latest restore of its disk. A leader may still count what that acknowledged.
    """

    term: int = 0
    vote: int = 0
    mark: SnapshotMark = field(default_factory=SnapshotMark)
    terms: dict[int, int] = field(default_factory=dict)
    changes: set[int] = field(default_factory=set)
    begun: dict[int, int] = field(default_factory=dict)
    forgotten: Shadow | None = None

    @property
    def ever_stored(self) -> int:
        return max(self.last_index, self.forgotten.ever_stored if self.forgotten else 0)

    @property
    def last_index(self) -> int:
        return max(self.mark.index, max(self.terms, default=0))

    def begins(self, entries: Sequence[Entry]) -> None:
        """Record a frame that is about to be written."""
        self.begun = {entry.index: entry.term for entry in entries}

    def appended(self, entries: Sequence[Entry], hard_state: PersistentRaftState | None) -> None:
        """Record a written frame, whose entries replace everything from its first index on."""
        if hard_state is not None:
            if hard_state.vote == ABSTAINS and self.forgotten is None:
                raise ViolationError("no false loss", "a member abstains although its disk has lost nothing")
            self.term, self.vote = hard_state.term, hard_state.vote
        if entries:
            self._cut(entries[0].index)
        self.begun = {}
        for entry in entries:
            self.terms[entry.index] = entry.term
            if entry.kind is EntryKind.CONF_CHANGE:
                self.changes.add(entry.index)

    def activated(self, mark: SnapshotMark) -> None:
        """Record a local snapshot. The entries that it covers may now be compacted."""
        self.mark = mark
        for index in [index for index in self.terms if index <= mark.index]:
            del self.terms[index]
        self.changes = {index for index in self.changes if index > mark.index}

    def installed(self, mark: SnapshotMark, hard_state: PersistentRaftState) -> None:
        """Record a leader's snapshot, which replaces the whole log, and the hard state stored with it."""
        self.term, self.vote = hard_state.term, hard_state.vote
        self.mark, self.terms, self.changes = mark, {}, set()

    def holds(self, index: int, term: int) -> bool:
        is_stored = index <= self.mark.index or self.terms.get(index) == term
        return is_stored or (self.forgotten is not None and self.forgotten.holds(index, term))

    def check_found(
        self, member_id: int, hard_state: PersistentRaftState, mark: SnapshotMark, entries: Sequence[Entry]
    ) -> None:
        """Check the state recovered at start-up. It may also contain writes that a crash interrupted."""
        found = {entry.index: entry.term for entry in entries}
        what = ""
        if self.forgotten is not None and ABSTAINS in (self.vote, hard_state.vote):
            self.vote = hard_state.vote  # the interrupted write may have started or ended the abstention
        if hard_state.term < self.term:
            what = f"term {self.term}, and starts in term {hard_state.term}"
        elif hard_state.term == self.term and self.vote and hard_state.vote != self.vote:
            what = f"its vote for {self.vote} in term {self.term}, and starts with a vote for {hard_state.vote}"
        elif mark.index < self.mark.index:
            what = f"a snapshot at {self.mark.index}, and starts with one at {mark.index}"
        elif mark == self.mark:  # otherwise a leader's snapshot may have replaced the log
            what = self._missing(found)
        if what:
            raise ViolationError("durability", f"member {member_id} stored {what}")
        self.term, self.vote, self.mark = hard_state.term, hard_state.vote, mark
        self.terms = {index: term for index, term in found.items() if index > mark.index}
        kinds = {entry.index for entry in entries if entry.kind is EntryKind.CONF_CHANGE}
        self.changes = {index for index in kinds if index > mark.index}
        self.begun = {}

    def _missing(self, found: dict[int, int]) -> str:
        """Describe the first lost entry, unless the interrupted write replaced it."""
        for index, term in sorted(self.terms.items()):
            if found.get(index) == term:
                continue
            if index in found and found[index] == self.begun.get(index):
                break
            return f"entry {index} of term {term}, and starts with {found.get(index, 'nothing')} in its place"
        return ""

    def _cut(self, first: int) -> None:
        if first in self.terms:
            for index in [index for index in self.terms if index >= first]:
                del self.terms[index]
            self.changes = {index for index in self.changes if index < first}
