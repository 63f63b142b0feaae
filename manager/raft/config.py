"""Configuration of the Raft core: timeouts, limits and the source of randomness."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol


class RandomNumberGenerator(Protocol):
    """The part of `random.Random` that a core uses."""

    def randrange(self, start: int, stop: int, /) -> int:
        """Return a random integer in the range [`start`, `stop`)."""
        ...


@dataclass(frozen=True, slots=True)
class RaftCoreConfig:
    """The core's timeouts, in ticks, and its size limits.

    Args:
        uncommitted_bytes: max total size of uncommitted proposals. A single proposal is accepted even if it is larger.
        apply_entries: max entries in one `RaftWorkBatch.committed`.
        apply_bytes: max data in one `RaftWorkBatch.committed`, which always holds at least one entry.
        election_ticks: a follower starts an election after a random 1 to 2 times this many ticks without a leader. A
            leader steps down after this long without a quorum.
        heartbeat_ticks: the heartbeat interval.
        max_message_bytes: max total size of the entries in one APPEND. A single entry is sent even if it is larger.
        max_inflight: max unacknowledged APPENDs per member.
        max_inflight_bytes: max total size of the entries in those unacknowledged APPENDs.
        max_reads: max pending ReadIndex requests on a leader; more are dropped.
        check_quorum: a leader must hear from a majority, and a member with a live leader grants no votes (thesis, 6.2).
        pre_vote: check that an election can be won before increasing the term (thesis, 9.6).
    """

    uncommitted_bytes: int = 64 * 1024 * 1024
    apply_entries: int = 64
    apply_bytes: int = 256 * 1024
    election_ticks: int = 8
    heartbeat_ticks: int = 1
    max_message_bytes: int = 128 * 1024
    max_inflight: int = 256
    max_inflight_bytes: int = 64 * 1024 * 1024
    max_reads: int = 4096
    check_quorum: bool = True
    pre_vote: bool = True
