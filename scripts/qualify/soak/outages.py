"""Computes the periods of a round in which the web clients' requests may fail. No I/O.

Every bound is a sum of the product's documented timeouts, and none comes from a run. A client that does not need the
lost host may fail only while the swarm notices the loss, and the return. Here a host without the database is cut off:

    time      0         14                    40        54
    host      lost . . . . . . . . . . . . .  back
    requests  may fail  | must succeed        | may fail | must succeed

If the host has the shop's single database, pages and orders may fail from 0 until 54, and uploads still as above.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.qualify.soak.plan import HOSTS, Step
from scripts.trial.accounting import WEB_CLIENTS, Period
from scripts.trial.load.records import Operation
from swarmpy.daemon.child import FAILED_RETRY_DELAY_S
from swarmpy.manager.alerts.replicas import STARTUP_GRACE_S
from swarmpy.manager.dispatcher.heartbeats import MAX_MISSED_AFTER_FAILOVER
from swarmpy.manager.raft.config import RaftCoreConfig
from swarmpy.manager.raft.settings import RaftThreadConfig
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.workload.restart import MAX_BACKOFF_S
from swarmpy.rpc.dial import PING_S
from swarmpy.worker.session.session import RETRY_CAP_S

_ELECTION_S: Final = 2 * RaftCoreConfig().election_ticks * RaftThreadConfig().tick_s
NODE_DOWN_S: Final = _ELECTION_S + MAX_MISSED_AFTER_FAILOVER * ClusterSpec().heartbeat_period_s
"""The time until a lost node is marked down, if it was the leader. The other nodes route around it sooner."""
RECONNECT_S: Final = 2 * PING_S + RETRY_CAP_S
"""The time until a node has given up a dead session and opened a new session."""


@dataclass(frozen=True)
class Bound:
    """The outage that a kind of fault may cause.

    Args:
        recovery_s: the time from the repair until the host's tasks serve again.
        rerouting_s: how long clients that do not need the host may fail, after the fault and after the repair. None if
            the swarm cannot route around the fault, because the host's tasks still seem alive.
        hosts: the number of hosts whose tasks the fault affects, starting with the step's host.
    """

    recovery_s: float
    rerouting_s: tuple[float, float] | None
    hosts: int = 1


BOUNDS: Final = {
    "partition": Bound(RECONNECT_S, (NODE_DOWN_S, RECONNECT_S)),
    "partial-partition": Bound(RECONNECT_S, (NODE_DOWN_S, RECONNECT_S), hosts=2),
    "total-partition": Bound(RECONNECT_S, None, hosts=HOSTS),
    "crash-without-quorum": Bound(RECONNECT_S + STARTUP_GRACE_S, None, hosts=HOSTS),
    "manager-kills": Bound(0.0, (0.0, 0.0), hosts=0),
    "power-cut": Bound(RECONNECT_S + STARTUP_GRACE_S, (NODE_DOWN_S, RECONNECT_S)),
    "full-disk": Bound(FAILED_RETRY_DELAY_S + MAX_BACKOFF_S + STARTUP_GRACE_S, (0.0, 0.0)),
    "stalled-disk": Bound(RECONNECT_S + MAX_BACKOFF_S + STARTUP_GRACE_S, None),
    "long-stall": Bound(RECONNECT_S + MAX_BACKOFF_S + STARTUP_GRACE_S, None),
    "read-only-disk": Bound(RECONNECT_S + MAX_BACKOFF_S + STARTUP_GRACE_S, None),
    "hung-containerd": Bound(0.0, (0.0, 0.0), hosts=0),
    "clone": Bound(RECONNECT_S, None),  # the snapshot stalls the original's disk
    "restore": Bound(RECONNECT_S, None),
}


@dataclass(frozen=True)
class Placement:
    """The indexes of the hosts that had the shop's database and its web replicas before a round."""

    database: int
    web: Collection[int]


def allowed_outages(client: str, steps: Sequence[tuple[Step, Period]], placement: Placement) -> list[Period]:
    """Return the periods in which a client's requests may fail, given when each step of a round ran."""
    needs_database = client != "upload"
    faults = [(step, period) for step, period in steps if step.action.is_fault]
    stops = [(step, period) for step, period in steps if step.action.stops_database and needs_database]
    moves_tasks = any(step.action.changes or step.action.stops_database for step, _ in steps)
    if len(faults) == 1 and not moves_tasks:
        ((fault, period),) = faults
        bound = BOUNDS[fault.action.name]
        hit = {(fault.host + offset) % HOSTS for offset in range(bound.hosts)}
        is_needed = hit.issuperset(placement.web) or (needs_database and placement.database in hit)
        if bound.rerouting_s is not None and not is_needed:
            windows = zip((period.start_s, period.end_s), bound.rerouting_s, strict=True)
            return [Period(at_s, at_s + length_s) for at_s, length_s in windows if length_s]
    if not (causes := [*faults, *stops]):
        return []
    # Allow one long outage. Two faults lose the quorum, an operation may put tasks on the faulty host, and one recovery
    # may have to wait for the other.
    recovery_s = sum(BOUNDS[step.action.name].recovery_s for step, _ in faults) + STARTUP_GRACE_S * len(stops)
    return [Period(min(ran.start_s for _, ran in causes), max(ran.end_s for _, ran in causes) + recovery_s)]


def excess_failures(
    operations: Sequence[Operation], steps: Sequence[tuple[Step, Period]], placement: Placement, judged: Period
) -> Iterator[str]:
    """Yield a message for each web client whose requests failed during `judged`, outside the allowed outages."""
    for client in WEB_CLIENTS:
        allowed = allowed_outages(client, steps, placement)
        ended = [each for each in operations if each.client == client and judged.start_s < each.end_s <= judged.end_s]
        failed = [each for each in ended if each.error and all(period.overlap_s(each) < 0 for period in allowed)]
        if not ended:
            yield f"the {client} client has finished no request"
        elif failed:
            zero_s = min(period.start_s for _, period in steps)
            actual = _describe(Period(failed[0].end_s, failed[-1].end_s), zero_s)
            limit = " and ".join(_describe(period, zero_s) for period in allowed) or "never"
            errors = dict(Counter(each.error for each in failed))
            yield f"{len(failed)} {client} requests failed {actual} of the round (allowed: {limit}): {errors}"


def _describe(period: Period, zero_s: float) -> str:
    return f"from {period.start_s - zero_s:.0f} s to {period.end_s - zero_s:.0f} s"
