"""Quorum arithmetic for elections and the commit index.

A joint configuration (Raft paper, section 6) needs separate majorities of the incoming and the outgoing voters.
Everything here is pure and independent of logs and messages.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

AckedIndexes = Callable[[int], int | None] | Mapping[int, int]
"""A lookup of each member's highest acknowledged index. None or a missing key means unknown."""

MAX_INDEX: Final = 2**64 - 1
"""The commit index of an empty voter set, so that it never limits the other half of a joint configuration."""


class VoteResult(enum.Enum):
    """The outcome of an election so far."""

    PENDING = "pending"  # depends on the outstanding votes
    LOST = "lost"
    WON = "won"


@dataclass(frozen=True, slots=True, init=False)
class MajorityQuorum:
    """One group of voters, of which more than half must agree.

    Attributes:
        ids: the voters, each once, in order.
    """

    ids: tuple[int, ...]

    def __init__(self, ids: Iterable[int] = ()) -> None:
        object.__setattr__(self, "ids", tuple(sorted(set(ids))))

    def __iter__(self) -> Iterator[int]:
        return iter(self.ids)

    def __len__(self) -> int:
        return len(self.ids)

    def __contains__(self, member_id: object) -> bool:
        return member_id in self.ids

    def __str__(self) -> str:
        return f"({' '.join(map(str, self.ids))})"

    @property
    def quorum_size(self) -> int:
        """The quorum size, or 0 for an empty group."""
        return len(self.ids) // 2 + 1 if self.ids else 0

    def committed_index(self, acked: AckedIndexes) -> int:
        """Return the highest index that a majority has stored; MAX_INDEX if there are no voters."""
        if not self.ids:
            return MAX_INDEX
        look_up = _lookup(acked)
        return sorted(look_up(i) or 0 for i in self.ids)[-self.quorum_size]

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Tally an election, in which True is a granted vote. An empty group always wins.

        Votes from non-voters are ignored.
        """
        granted = sum(votes.get(i) is True for i in self.ids)
        if granted >= self.quorum_size:
            return VoteResult.WON
        open_votes = sum(i not in votes for i in self.ids)
        return VoteResult.PENDING if granted + open_votes >= self.quorum_size else VoteResult.LOST


@dataclass(frozen=True, slots=True)
class JointQuorum:
    """Two groups of voters that must both agree. If `outgoing` is empty, it is a simple majority of `incoming`."""

    incoming: MajorityQuorum = MajorityQuorum()
    outgoing: MajorityQuorum = MajorityQuorum()

    def __str__(self) -> str:
        return f"{self.incoming}&&{self.outgoing}" if self.outgoing else str(self.incoming)

    @property
    def ids(self) -> frozenset[int]:
        """The voters of either group."""
        return frozenset(self.incoming.ids + self.outgoing.ids)

    def committed_index(self, acked: AckedIndexes) -> int:
        """Return the highest index that is stored on a majority of each group."""
        return min(self.incoming.committed_index(acked), self.outgoing.committed_index(acked))

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Tally an election: WON if both groups are won, LOST if either is lost, and otherwise PENDING."""
        results = (self.incoming.vote_result(votes), self.outgoing.vote_result(votes))
        if VoteResult.LOST in results:
            return VoteResult.LOST
        return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def _lookup(acked: AckedIndexes) -> Callable[[int], int | None]:
    return acked.get if isinstance(acked, Mapping) else acked
