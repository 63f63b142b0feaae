"""The soak's pass criteria."""

from __future__ import annotations

import pytest

from scripts.cluster import ROOT
from scripts.qualify.soak import verdict
from scripts.qualify.soak.actions import ACTIONS
from scripts.qualify.soak.planted import BUGS
from scripts.qualify.soak.verdict import Gauge
from scripts.trial.accounting import Period
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Remedy
from swarmpy.model.storage.backup import BackupPoint, BackupStatus

BY_NAME = {action.name: action for action in ACTIONS}


@pytest.mark.parametrize(
    ("condition", "limit_s", "remedy"),
    [
        (Condition.NODE_DOWN, 154, ()),
        ("of_a_newer_manager", 154, ()),
        (Condition.BACKUP_FAILED, 454, ()),
        (Condition.CONTROL_LOOP_FAILED, 514, ()),
        (Condition.BACKUP_SHRUNK, 334, ()),
        (Condition.BACKUP_UNVERIFIED, 454, ("backup", "verify")),
        (Condition.REPEATED_CRASHES, 154, ("service", "update", "--force", "--detach", "db")),
    ],
)
def test_issue_must_end_within_the_retry_times(condition, limit_s, remedy):
    remedies = (Remedy(("backup", "verify"), "try again"),)
    issue = ClusterIssue("key", "warning", "service", "id", "db", "summary", condition=condition, remedies=remedies)
    (symptom,) = verdict.issue_symptoms([issue], after_fault=True)
    assert (symptom.limit_s, symptom.remedy) == (limit_s, remedy)


def test_crashes_are_not_cleared_after_a_round_without_a_fault():
    issue = ClusterIssue("key", "warning", "service", "id", "db", "summary", condition=Condition.REPEATED_CRASHES)
    (symptom,) = verdict.issue_symptoms([issue], after_fault=False)
    assert not symptom.remedy


def test_a_check_without_enough_samples_is_named():
    samples = {Gauge(resource, "node1"): [1] * verdict.MIN_SAMPLES for resource in verdict.ALLOWED_GROWTH}
    assert not list(verdict.missing_samples(samples, 1, 3600, ()))
    samples[Gauge("memory", "node1")].pop()
    assert list(verdict.missing_samples(samples, 0, 600, {"power-cut"})) == [
        "growth needs 12 samples of each resource, but has {'memory': 11}",
        "recurrence needs 784 s, but had 600 s",
        "lost-write had no acknowledged write to look for",
        "these steps never ran: power-cut",
    ]


def test_volume_that_misses_a_scheduled_backup_is_stale():
    statuses = [
        *(BackupStatus(name, name, latest=BackupPoint("1", created_at=700)) for name in verdict.VOLUMES[2:]),
        BackupStatus("shop_db", "shop_db", latest=BackupPoint("2", created_at=600)),
        BackupStatus("/srv/uploads", "/srv/uploads"),
    ]
    assert [one.key for one in verdict.stale_backups(statuses, 0, 1000)] == ["backup/shop_db", "backup/shop_redis"]
    assert not list(verdict.stale_backups(statuses, 900, 1000))


def test_expired_and_missing_certificates_are_symptoms():
    symptoms = verdict.expired_certificates({"valid": 101, "expired": 100, "missing": 0}, 100)
    assert [one.key for one in symptoms] == ["certificate/expired", "certificate/missing"]


def test_log_may_outlast_its_retention_only_until_the_next_check():
    assert [one.key for one in verdict.expired_logs({"due": 370, "late": 369}, 1000)] == ["log/late"]


def test_two_containers_with_one_volume_are_two_writers():
    mounts = [("db", "b@node2"), ("db", "a@node1"), ("redis", "c@node1"), ("redis", "c@node1")]
    assert verdict.shared_volumes(mounts) == {"db": ["a@node1", "b@node2"]}


def test_only_grpcs_own_traceback_is_excused():
    start, frame = "Traceback (most recent call last):", '  File "{}", line 812, in {}'
    grpc = frame.format("aio/server.pyx.pxi", "grpc._cython.cygrpc._schedule_rpc_coro")
    assert verdict.tracebacks([start, grpc, "asyncio.exceptions.CancelledError"]) == []
    assert verdict.tracebacks([start, frame.format("manager.py", "run")]) == [start]
    assert verdict.tracebacks([start, grpc, frame.format("manager.py", "run")]) == [start]


def test_tracebacks_are_found_in_logs_and_commands():
    crash = r'{"event": "failed", "exception": "Traceback (most recent call last):\n  File"}'
    bug = "Error: swarmpy failed (KeyError: 'x'); this is a bug: run it again with SWARMPY_DEBUG=1 for a traceback"
    assert verdict.tracebacks(['{"event": "disk_full", "level": "error"}', crash]) == [crash]
    assert verdict.cli_bugs(["migrate | Traceback (most recent call last):", bug]) == [bug]


@pytest.mark.parametrize(
    ("samples", "levels"),
    [
        ([50, 55, 61, 66, 70, 76, 81, 85, 91, 96, 99, 99], (50, 70, 91)),
        ([50, 90, 52, 51, 70, 71, 99, 70, 72, 70, 71, 75], None),  # it warms up
        ([50, 50, 50, 50, 50, 70, 50, 50, 90, 90, 90, 90], None),  # a single step
        ([50, 50, 50, 50, 50, 80, 80, 80, 50, 99, 99, 99], None),  # peaks
        ([50, 60, 70, 80, 90, 99], None),  # too few to tell
    ],
)
def test_resource_leaks_if_its_minimum_keeps_rising(samples, levels):
    assert verdict.steady_growth(Gauge("descriptors", "worker"), samples) == levels


def test_only_the_later_of_two_overlapping_steps_counts():
    assert verdict.started_during_another([Period(0, 10), Period(5, 20), Period(21, 22), Period(23, 30)]) == 1


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_still_fits_the_sources(name):
    bug = BUGS[name]
    assert bug.wrong in bug.applied_to((ROOT / "swarmpy" / bug.file).read_text())
    assert set(bug.actions) <= BY_NAME.keys()


@pytest.mark.parametrize(
    ("faults", "is_false"), [({"node1": "long-stall"}, False), ({"node2": "long-stall", "node1": "full-disk"}, True)]
)
def test_only_its_own_fault_may_blame_a_machine(faults, is_false):
    issues = [
        ClusterIssue("key", "critical", "node", "id", "node1", "summary", "cause", "fix", condition=condition)
        for condition in (Condition.PROGRAM_UNUSABLE, Condition.NODE_DOWN)
    ]
    actions = {host: BY_NAME[name] for host, name in faults.items()}
    assert verdict.false_alarms(issues, actions) == issues[:is_false]


def test_only_a_hung_containerd_may_be_restarted():
    log = ['{"event": "worker_started"}', '{"event": "containerd_restarted"}']
    assert verdict.needless_restarts(log, BY_NAME["hung-containerd"]) == []
    assert verdict.needless_restarts(log, BY_NAME["long-stall"]) == verdict.needless_restarts(log, None) == log[1:]
