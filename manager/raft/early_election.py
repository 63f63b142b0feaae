"""The schedule of early elections, held when the leader's connection closes or a quorum may have just connected.

It is pure, so that the real driver and the simulator share it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

JITTER_S: Final = 0.015
_RANK_S: Final = 0.04  # members with higher ids wait longer, so that lower ones can win first
_AGAIN_S: Final = 0.1
_PROMPT: Final = 4  # attempts at the initial pace; then back off for members that respond slowly
_ATTEMPTS: Final = 24


def stand_pauses_s(rank: int) -> Iterator[float]:
    """Yield the delay before each attempt, without jitter. After about 25 s, only the election timeout applies.

    Args:
        rank: the number of voters with a lower id than this member's, excluding the lost leader.
    """
    yield rank * _RANK_S
    for attempt in range(1, _ATTEMPTS):
        yield max(1, attempt - _PROMPT) * (_AGAIN_S + rank * _RANK_S)
