"""The fault that restores a member's disk from an older copy, as a hosting provider's snapshot does."""

from __future__ import annotations

import copy
import random

from swarmpy.manager.raft.types import ABSTAINS
from tests.sim.raft.cluster import Cluster
from tests.sim.raft.host import Host
from tests.sim.raft.members import Operator, survives
from tests.sim.raft.shadow import Shadow
from tests.support.disk import FakeDisk


def recovering_ids(cluster: Cluster) -> frozenset[int]:
    """Return the restored members that take no part in elections yet."""
    shadows = cluster.checks.shadows
    return frozenset(i for i, host in cluster.hosts.items() if host.forgotten_term or shadows[i].vote == ABSTAINS)


class DiskRestores:
    """Copies disks, and later restores them if the other members still form a majority."""

    def __init__(self, cluster: Cluster, operator: Operator) -> None:
        self._cluster, self._operator = cluster, operator
        self._copies: dict[int, tuple[FakeDisk, Shadow]] = {}

    def inject(self, rng: random.Random) -> None:
        cluster = self._cluster
        absent = cluster.lost_ids | recovering_ids(cluster)
        if not (runs := [run for run in cluster.running() if run.member_id not in absent]):
            return
        run = rng.choice(runs)
        if run.member_id in self._copies:
            if not self._operator.busy and survives(cluster, absent | {run.member_id}):
                self._restore(run.host)
        elif all(len(conf.voters) > 1 for conf in cluster.checks.confs.values()):  # a sole voter would elect itself
            shadow = copy.deepcopy(cluster.checks.shadows[run.member_id])
            self._copies[run.member_id] = run.host.disk.after_power_loss(rng), shadow

    def _restore(self, host: Host) -> None:
        cluster, member_id = self._cluster, host.member_id
        cluster.timeline.note("restore", f"m{member_id}")
        host.crash(power=True)
        host.disk, shadow = self._copies.pop(member_id)
        shadow.forgotten = cluster.checks.shadows[member_id]
        cluster.checks.shadows[member_id] = shadow
        host.forgotten_term = shadow.forgotten.term
        cluster.network.restored_us[member_id] = cluster.timeline.now_us
        host.start()
