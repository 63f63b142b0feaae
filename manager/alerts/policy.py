"""When an alert starts and ends, and which message a receiver gets next. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from swarmpy.manager.alerts.issues import DetectedIssues
from swarmpy.manager.alerts.nodes import STATS_GRACE_S
from swarmpy.model.alerts.issues import ClusterIssue, Condition, issue_key
from swarmpy.model.alerts.receivers import MAX_QUEUED_MESSAGES, Alert

ALERT_AFTER_S: Final[Mapping[str, float]] = {
    Condition.NODE_DOWN: 0.0,
    Condition.NODE_CLONED: 0.0,
    Condition.NETWORK_SUSPECTED: 0.0,
    Condition.MANAGER_UNREACHABLE: 30.0,
    Condition.STATE_OUTDATED: 0.0,
    Condition.DISK_USAGE: 0.0,
    Condition.MEMORY_USAGE: 120.0,
    Condition.CLOCK_WRONG: 120.0,
    Condition.STATS_MISSING: 300.0 - STATS_GRACE_S,
    Condition.REPLICAS_MISSING: 120.0,
    Condition.CONFIRMATION_AWAITED: 30.0,  # a brief network outage should not alert an admin
    Condition.CHECK_PROGRAM_MISSING: 0.0,
    Condition.REPEATED_CRASHES: 0.0,
    Condition.REPEATED_OOM_KILLS: 0.0,
    Condition.SERVER_ERRORS: 0.0,
    Condition.UPDATE_FAILED: 0.0,
    Condition.ROLLBACK_FAILED: 0.0,
    Condition.SERVICE_EXITED: 0.0,
    Condition.ADOPTION_UNFINISHED: 0.0,
    Condition.UPDATE_WAITING: 0.0,
    Condition.MEMBER_AWAITED: 120.0,
    Condition.DATA_LEFT_BEHIND: 0.0,
    Condition.DATA_MISSING: 0.0,
    Condition.DATA_SPLIT: 0.0,
    Condition.DATA_HALF_INITIALIZED: 0.0,
    Condition.FAILOVER_LOST: 0.0,
    Condition.UNSAVED_FILES: 0.0,
    Condition.JOB_FAILED: 0.0,
    Condition.JOB_STUCK: 3600.0,  # the run may only be slow
    Condition.JOB_BLOCKED: 120.0,
    Condition.CERTIFICATE_FAILED: 60.0,
    Condition.DNS_PROVIDER_FAILED: 600.0,  # a short outage delays no renewal
    Condition.ROUTES_UNSERVED: 60.0,
    Condition.ROUTES_FAILING: 60.0,
    Condition.ROUTE_BYPASSED: 0.0,
    Condition.USER_PORT_FAILED: 60.0,
    Condition.NODE_OUTDATED: 60.0,
    Condition.FIREWALL_BLOCKS_TASK_TRAFFIC: 60.0,
    Condition.FIREWALL_NOT_IN_FORCE: 60.0,
    Condition.PROGRAM_UNUSABLE: 30.0,  # longer than a package upgrade takes
    Condition.PEERS_UNREACHABLE: 30.0,
    Condition.MTU_BLACK_HOLE: 30.0,
    Condition.PACKET_LOSS: 120.0,
    Condition.CONTROL_LOOP_FAILED: 0.0,
    Condition.BACKGROUND_WORK_FAILED: 0.0,  # the node has already waited
    Condition.UPGRADE_PAUSED: 0.0,
    Condition.REBOOT_STUCK: 0.0,
    Condition.OPERATION_WAITING: 0.0,
    Condition.MESH_FAILED: 60.0,
    Condition.MESH_CONVERSION_STUCK: 60.0,
    Condition.BACKUP_FAILED: 30.0,
    Condition.BACKUP_NARROWED: 0.0,
    Condition.BACKUP_OVERDUE: 0.0,
    Condition.BACKUP_DIVERGED: 0.0,
    Condition.BACKUP_SHRUNK: 0.0,
    Condition.BACKUP_UNVERIFIED: 0.0,
    Condition.IMAGE_COPIES_MISSING: 600.0,  # longer than copying an image or rebooting a node takes
    Condition.IMAGE_VANISHED: 0.0,
    Condition.REGISTRY_LOGIN_REJECTED: 0.0,
    Condition.TOKEN_EXPIRING: 0.0,
    Condition.ALERTS_UNDELIVERED: 1200.0,  # longer than greylisting takes
}
"""The conditions that cause alerts, and how long each must last."""
RESOLVE_AFTER_S: Final = 5.0

_REPLICAS_KEY_PREFIX: Final = issue_key(Condition.REPLICAS_MISSING, "")


class IssueTimers:
    """Tracks how long issues have been present or absent. A new leader starts from zero, which only delays alerts."""

    def __init__(self) -> None:
        self._present_since: dict[str, float] = {}
        self._absent_since: dict[str, float] = {}

    def observe(self, findings: DetectedIssues, firing: set[str], now_s: float) -> tuple[list[ClusterIssue], set[str]]:
        """Return the issues that have lasted long enough for an alert, and the keys in `firing` that are resolved.

        Args:
            now_s: monotonic time.
        """
        issues = [issue for issue in findings.issues if issue.condition in ALERT_AFTER_S]
        # A service is still short of replicas while a replacement starts, so its timer keeps running.
        starting = [
            key for key in findings.undecided & self._present_since.keys() if key.startswith(_REPLICAS_KEY_PREFIX)
        ]
        present = (*(issue.key for issue in issues), *starting)
        self._present_since = {key: self._present_since.get(key, now_s) for key in present}
        absent = firing - self._present_since.keys() - findings.undecided
        self._absent_since = {key: self._absent_since.get(key, now_s) for key in absent}
        due = [issue for issue in issues if now_s - self._present_since[issue.key] >= ALERT_AFTER_S[issue.condition]]
        return due, {key for key, since_s in self._absent_since.items() if now_s - since_s >= RESOLVE_AFTER_S}


def issues_to_start(due: Iterable[ClusterIssue], alerts: Collection[Alert]) -> list[ClusterIssue]:
    """Return the issues in `due` that have no firing alert yet among a receiver's `alerts`.

    The result is limited to the free capacity of the receiver's message queue.
    """
    firing = {alert.issue.key for alert in alerts if alert.is_firing}
    capacity = max(0, MAX_QUEUED_MESSAGES - sum(alert.queued_messages for alert in alerts))
    return [issue for issue in due if issue.key not in firing][:capacity]


def next_to_send(alerts: Iterable[Alert]) -> Alert | None:
    """Return the alert with the oldest undelivered message."""

    def position(alert: Alert) -> tuple[int, str, str]:
        return alert.end_revision if alert.is_start_sent else alert.start_revision, alert.issue.kind, alert.issue.name

    return min((alert for alert in alerts if alert.queued_messages), key=position, default=None)
