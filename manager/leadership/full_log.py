"""Moves leadership away from a manager whose log is full.

Leadership also moves when a control loop's write is rejected (`loop_failure.py`). But in a quiet swarm only users
write, and all their changes would be refused although the other managers have space.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from swarmpy.manager.alerts.shortages import DISK_CRITICAL
from swarmpy.manager.membership.group import RaftGroup, responsive_members
from swarmpy.manager.membership.hand_over import TRANSFER_PAUSE_S, can_take_over, hand_over
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES
from swarmpy.manager.raft.types import NO_MEMBER, RaftStatus
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats_report import DiskSample, StatsReport
from swarmpy.util.clock import Clock, until_tick_s

POLL_INTERVAL_S: Final = 1.0


def successor_with_space(nodes: Iterable[Node], status: RaftStatus, reports: Mapping[str, StatsReport]) -> int:
    """Return the member id of a follower with free disk space, if such followers form a quorum; otherwise 0.

    A follower with a full disk accepts no entries. A new leader that needed such a follower for its quorum could commit
    nothing, and so could not even serve reads.

    The leader's own disk must be known to be full. Otherwise its log has reached the size limit, and the followers'
    logs may have reached it too.
    """
    managers = {node.manager.raft_id: node for node in nodes if node.manager}
    has_space = {
        member_id: _has_space(report.disk)
        for member_id, node in managers.items()
        if (report := reports.get(node.id)) is not None and report.disk is not None
    }
    if status.member_id not in has_space or has_space[status.member_id]:
        return NO_MEMBER
    voters = frozenset(status.conf.voters)
    members = [member_id for member_id in voters & responsive_members(status) if has_space.get(member_id)]
    if len(members) <= len(voters) // 2:
        return NO_MEMBER
    return min((member_id for member_id in members if can_take_over(managers[member_id])), default=NO_MEMBER)


def _has_space(disk: DiskSample) -> bool:
    return disk.fullness <= DISK_CRITICAL and disk.total_bytes - disk.used_bytes > DEFAULT_SEGMENT_BYTES


class FullLogMonitor:
    """Transfers leadership when the leader's Raft log is full.

    One instance serves all of a manager's terms, so that the pause between transfers survives the end of a term.

    Args:
        reports: returns the nodes' current stats reports, by node id.
    """

    def __init__(
        self, store: Store, raft: RaftGroup, clock: Clock, reports: Callable[[], Mapping[str, StatsReport]]
    ) -> None:
        self._store, self._raft, self._clock, self._reports = store, raft, clock, reports
        self._paused_until_s = clock.monotonic()

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            interval_s = until_tick_s(self._clock, POLL_INTERVAL_S)
            await self._clock.sleep(max(interval_s, self._paused_until_s - self._clock.monotonic()))
            status, managers = self._raft.status(), self._store.view().find(NODES, "group", MANAGERS)
            if status.log_full and (successor := successor_with_space(managers, status, self._reports())):
                self._paused_until_s = self._clock.monotonic() + TRANSFER_PAUSE_S
                await hand_over(self._raft, status.log_full, successor)
