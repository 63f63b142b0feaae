"""What a member is told once, beside what its core is told: how it keeps its log, and how its thread is run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from swarmpy.manager.raft.config import CoreConfig
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES

NODES_A_TICK: Final = 1000
SLOWEST: Final = 5


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """How a member keeps its log.

    Args:
        segment_bytes: size of a log segment.
        keep_entries, keep_bytes: entries kept behind a snapshot, for followers that are a little late, and their data.
        most_log_bytes: the log's size on disk from which on writes are refused: no snapshot cuts it short any more.
        max_entry_bytes: largest proposal.
        backlog_bytes: committed data that may wait to be applied; beyond it, entries and proposals are turned away.
        core: time-outs and bounds of the core.
    """

    segment_bytes: int = DEFAULT_SEGMENT_BYTES
    keep_entries: int = 500
    keep_bytes: int = 16 * 1024 * 1024
    most_log_bytes: int = 1024 * 1024 * 1024
    max_entry_bytes: int = 16 * 1024 * 1024
    backlog_bytes: int = 64 * 1024 * 1024
    core: CoreConfig = field(default_factory=CoreConfig)


@dataclass(frozen=True, slots=True)
class DriverConfig:
    """How the Raft thread is run.

    Args:
        tick_s: length of a tick in a swarm of up to `NODES_A_TICK` nodes, seconds.
        nodes: returns how many there are; called on any thread.
        max_pending: proposals under way at once; more are refused.
        max_pending_bytes: their data together.
        max_frame_bytes: proposals and messages are put into one frame until it holds this much.
        switch_interval_s: how long a thread may keep Python's lock while another wants it, for the whole process
            while the log runs; None leaves it (5 ms, which a proposal would wait on a busy main loop).
        node: how the member keeps its log.
    """

    tick_s: float = 0.1
    nodes: Callable[[], int] = lambda: 1
    max_pending: int = 8192
    max_pending_bytes: int = 64 * 1024 * 1024
    max_frame_bytes: int = 1024 * 1024
    switch_interval_s: float | None = 0.0005
    node: NodeConfig = field(default_factory=NodeConfig)

    def present_tick_s(self) -> float:
        return self.tick_s * self.slowdown()

    def slowdown(self) -> float:
        """Return how many times as long as usual a tick is now.

        The leader of thousands of nodes stands still for longer when it collects garbage, and to replace it costs each
        of them a new session. So it is waited for longer; one whose connections end is replaced as soon as ever.
        """
        return min(max(1, self.nodes() / NODES_A_TICK), SLOWEST)
