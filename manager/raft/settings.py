"""Settings of a member's log storage and Raft thread. The core's settings are in `config`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from swarmpy.manager.raft.config import RaftCoreConfig
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES

NODES_PER_SLOWDOWN_STEP: Final = 1000
MAX_SLOWDOWN: Final = 5


@dataclass(frozen=True, slots=True)
class RaftNodeConfig:
    """Settings of a `RaftNode`.

    Args:
        segment_bytes: the size of a WAL segment.
        keep_entries, keep_bytes: limits on the entries that are kept although a snapshot covers them, so that a
            slightly lagging follower needs no snapshot.
        max_log_bytes: the log size on disk above which writes are rejected, in case snapshots stop compacting it.
        max_entry_bytes: the max size of a proposal.
        backlog_bytes: max committed but unapplied data; beyond it, entries and proposals are rejected.
        core: the core's timeouts and limits.
    """

    segment_bytes: int = DEFAULT_SEGMENT_BYTES
    keep_entries: int = 500
    keep_bytes: int = 16 * 1024 * 1024
    max_log_bytes: int = 1024 * 1024 * 1024
    max_entry_bytes: int = 16 * 1024 * 1024
    backlog_bytes: int = 64 * 1024 * 1024
    core: RaftCoreConfig = field(default_factory=RaftCoreConfig)


@dataclass(frozen=True, slots=True)
class RaftThreadConfig:
    """Settings of the Raft thread.

    Args:
        tick_s: the tick interval in a swarm of up to `NODES_PER_SLOWDOWN_STEP` nodes.
        nodes: returns the number of nodes; called on any thread.
        max_pending: max proposals in flight; more are rejected.
        max_pending_bytes: their max total size.
        max_frame_bytes: proposals and messages are batched into one WAL frame up to this size.
        switch_interval_s: the process's GIL switch interval while the log runs. None keeps the default of 5 ms, which a
            busy main loop would add to each proposal.
        node: the settings of the `RaftNode`.
    """

    tick_s: float = 0.1
    nodes: Callable[[], int] = lambda: 1
    max_pending: int = 8192
    max_pending_bytes: int = 64 * 1024 * 1024
    max_frame_bytes: int = 1024 * 1024
    switch_interval_s: float | None = 0.0005
    node: RaftNodeConfig = field(default_factory=RaftNodeConfig)

    def current_tick_s(self) -> float:
        return self.tick_s * self.slowdown()

    def slowdown(self) -> float:
        """Return the factor by which ticks are lengthened for the current cluster size.

        A leader of thousands of nodes has longer GC pauses, and replacing it makes every node open a new session, so
        the timeouts are longer. A leader whose connections close is still replaced just as quickly.
        """
        return min(max(1, self.nodes() / NODES_PER_SLOWDOWN_STEP), MAX_SLOWDOWN)
