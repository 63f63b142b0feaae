"""The soak's pass criteria. Pure: `probes.py` makes the observations.

Lost writes and empty starts are judged as in the trial, and failed requests in `outages.py`.
All time limits are sums of the product's own constants.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.cluster.command_line import CLI_BUG
from scripts.qualify.soak.periods import ACME_LIFETIME_S, BACKUP_PERIOD_S, LOG_RETENTION_S
from scripts.qualify.soak.plan import Action
from scripts.qualify.soak.result import Check
from scripts.trial.accounting import Period
from swarmpy.daemon.child import FAILED_RETRY_DELAY_S, STABLE_S
from swarmpy.manager.alerts.replicas import STABLE_AFTER_S, STARTUP_GRACE_S
from swarmpy.manager.backups.plan import FIRST_RETRY_S
from swarmpy.manager.leadership import control_loops
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.storage.backup import BackupStatus, BackupWork
from swarmpy.model.workload.restart import MAX_BACKOFF_S
from swarmpy.worker.logs import archive
from swarmpy.worker.session import session

RECOVERY_S: Final = FAILED_RETRY_DELAY_S + session.RETRY_CAP_S + MAX_BACKOFF_S + STARTUP_GRACE_S + STABLE_AFTER_S
"""The time from a repair to full health, if every retry has just been missed.

The supervisor starts a process again, the worker reconnects, a task is restarted, becomes ready, and stays up.
"""
_LONGER_RETRIES_S: Final[Mapping[str, float]] = {
    Condition.BACKUP_FAILED: FIRST_RETRY_S[BackupWork.BACKUP],
    Condition.BACKUP_UNVERIFIED: FIRST_RETRY_S[BackupWork.BACKUP],
    Condition.BACKUP_SHRUNK: BACKUP_PERIOD_S,  # only the next backup can clear it
    Condition.CONTROL_LOOP_FAILED: control_loops.RECOVERY_S,
    Condition.BACKGROUND_WORK_FAILED: STABLE_S,  # a process that is killed again and again has crashed
}
_LASTING: Final = frozenset({Condition.MESH_IN_USERSPACE, Condition.MESH_MISSING})
"""Conditions that describe the test machine or its set-up, and that no repair ends."""
ALARMS: Final = frozenset(
    {Condition.PROGRAM_UNUSABLE, Condition.NODE_CLONED, Condition.STATE_OUTDATED, Condition.PACKET_LOSS}
)
"""Conditions that blame a machine, mostly with consequences for its tasks. Only a step that names one may cause it."""
ALLOWED_GROWTH: Final = {"memory": 12 << 20, "descriptors": 8, "disk": 64 << 20, "nftables": 8}
"""By how much a resource may grow from one third of a soak to the next: about what one more task on a host takes."""
MIN_SAMPLES: Final = 12
MIN_RECURRENCE_S: Final = (
    max(ACME_LIFETIME_S, 2 * BACKUP_PERIOD_S, LOG_RETENTION_S + archive.CHECK_INTERVAL_S) + RECOVERY_S
)
"""The shortest soak in which a certificate, a backup or a kept log can become overdue."""
VOLUMES: Final = ("shop_db", "shop_redis", "pg_db")
_TRACEBACK: Final = re.compile(r"Traceback \(most recent call last\)")
_GRPC_AT_EXIT: Final = re.compile(
    r'  File ".*", line \d+, in grpc\._cython\.cygrpc\._schedule_rpc_coro\nasyncio\.exceptions\.CancelledError'
)
"""The whole body of the traceback that gRPC itself prints for a call that is still open when its process exits."""


@dataclass(frozen=True)
class Symptom:
    """Something that is wrong now, and that must have ended `limit_s` after the last repair.

    `remedy` is a command that the soak runs to end the symptom, if the swarm alone would take half an hour or more.
    """

    key: str
    check: Check
    message: str
    limit_s: float = RECOVERY_S
    remedy: tuple[str, ...] = ()


def issue_symptoms(issues: Iterable[ClusterIssue], *, after_fault: bool) -> Iterator[Symptom]:
    """Yield a symptom for each issue. Repeated crashes get a remedy only after a fault, which excuses them."""
    for issue in issues:
        remedy: tuple[str, ...] = ()
        if issue.condition == Condition.REPEATED_CRASHES and after_fault:
            remedy = ("service", "update", "--force", "--detach", issue.name)
        elif issue.condition == Condition.BACKUP_UNVERIFIED and issue.remedies:
            remedy = issue.remedies[0].command
        if issue.condition not in _LASTING:
            limit_s = RECOVERY_S + _LONGER_RETRIES_S.get(issue.condition, 0.0)
            yield Symptom(issue.key, Check.RECOVERY, f"{issue.summary}: {issue.cause}", limit_s, remedy)


def false_alarms(issues: Iterable[ClusterIssue], actions: Mapping[str, Action]) -> list[ClusterIssue]:
    """Return the issues that a round must not cause, given its faults by the name of their host."""
    allowed = {(condition, host) for host, action in actions.items() for condition in action.alarms}
    return [issue for issue in issues if issue.condition in ALARMS and (issue.condition, issue.name) not in allowed]


def needless_restarts(log: Iterable[str], action: Action | None) -> list[str]:
    """Return the lines of a node's log in which it restarts containerd, unless the fault of its host calls for that."""
    return [] if action and action.restarts_containerd else [line for line in log if "containerd_restarted" in line]


def stale_backups(statuses: Iterable[BackupStatus], since_s: float, now_s: float) -> Iterator[Symptom]:
    """Yield the volumes that have missed a scheduled backup. The schedule has been in force from `since_s`."""
    saved_s = {status.volume: status.latest.created_at for status in statuses if status.latest}
    for volume in VOLUMES:
        if (age_s := now_s - max(since_s, saved_s.get(volume, 0.0))) > 2 * BACKUP_PERIOD_S:
            message = f"volume {volume} has had no backup for {age_s:.0f} s"
            yield Symptom(f"backup/{volume}", Check.RECURRENCE, message, RECOVERY_S + BACKUP_PERIOD_S)


def expired_certificates(expiries_s: Mapping[str, float], now_s: float) -> Iterator[Symptom]:
    for name, expiry_s in expiries_s.items():
        if expiry_s <= now_s:
            yield Symptom(f"certificate/{name}", Check.RECURRENCE, f"{name} is missing or has expired")


def expired_logs(ended_s: Mapping[str, float], now_s: float) -> Iterator[Symptom]:
    """Yield the kept logs that a node should have deleted, given when their tasks ended."""
    for name, end_s in ended_s.items():
        if now_s > end_s + LOG_RETENTION_S + archive.CHECK_INTERVAL_S:
            yield Symptom(f"log/{name}", Check.RECURRENCE, f"the log {name} is kept after {now_s - end_s:.0f} s")


def shared_volumes(mounts: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Return the volumes that have several writers, given the (volume, container) pairs of one moment."""
    writers = defaultdict(set)
    for volume, container in mounts:
        writers[volume].add(container)
    return {volume: sorted(containers) for volume, containers in writers.items() if len(containers) > 1}


def tracebacks(log: Iterable[str]) -> list[str]:
    """Return the lines of a node's log that have a traceback."""
    lines = list(log)
    starts = (index for index, line in enumerate(lines) if _TRACEBACK.search(line))
    return [lines[index] for index in starts if not _GRPC_AT_EXIT.fullmatch("\n".join(lines[index + 1 : index + 3]))]


def cli_bugs(transcript: Iterable[str]) -> list[str]:
    """Return the lines in which a command has printed a stack trace or reported an unexpected exception."""
    return list(filter(CLI_BUG.search, transcript))


@dataclass(frozen=True)
class Gauge:
    """A resource of a host or a process. `resource` is a key of `ALLOWED_GROWTH`."""

    resource: str
    owner: str


def steady_growth(gauge: Gauge, samples: Sequence[int]) -> tuple[int, int, int] | None:
    """Return the lowest sample in each third of a series if it has not leveled off.

    Using minima ignores peaks. The minimum must rise twice, which ignores a warm-up or a single jump:

        50 90 52 51 | 70 71 99 70 | 72 70 71 75     50, 70, 70: it has leveled off
        50 55 61 66 | 70 76 81 85 | 91 96 99 99     50, 70, 91: it leaks
    """
    if len(samples) < MIN_SAMPLES:
        return None
    third = len(samples) // 3
    first, middle, last = min(samples[:third]), min(samples[third:-third]), min(samples[-third:])
    return (first, middle, last) if min(middle - first, last - middle) > ALLOWED_GROWTH[gauge.resource] else None


def missing_samples(
    samples: Mapping[Gauge, Sequence[int]], writes: int, duration_s: float, not_run: Collection[str]
) -> Iterator[str]:
    """Yield a message for each check that had too little data to fail. `not_run` lists the actions never drawn."""
    counts = {
        resource: max((len(series) for gauge, series in samples.items() if gauge.resource == resource), default=0)
        for resource in ALLOWED_GROWTH
    }
    if short := {resource: count for resource, count in counts.items() if count < MIN_SAMPLES}:
        yield f"{Check.GROWTH} needs {MIN_SAMPLES} samples of each resource, but has {short}"
    if duration_s < MIN_RECURRENCE_S:
        yield f"{Check.RECURRENCE} needs {MIN_RECURRENCE_S:.0f} s, but had {duration_s:.0f} s"
    if not writes:
        yield f"{Check.LOST_WRITE} had no acknowledged write to look for"
    if not_run:
        yield f"these steps never ran: {', '.join(sorted(not_run))}"


def started_during_another(periods: Sequence[Period]) -> int:
    """Return how many of the steps that ran in these periods began while another one was running."""
    return sum(any(other.start_s < period.start_s < other.end_s for other in periods) for period in periods)
