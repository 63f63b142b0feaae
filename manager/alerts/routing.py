"""Which issues are muted, and which of the others a receiver is sent. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.manager.alerts.issues import DetectedIssues
from swarmpy.manager.alerts.outages import OUTAGE_CONDITIONS, with_services
from swarmpy.manager.store.tables import ALERT_MUTES, ALERTS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.alerts.receivers import Alert, AlertReceiver, MuteKind, mute_id
from swarmpy.model.cluster.node import Node


def apply_mutes(view: StoreView, findings: DetectedIssues, now: float) -> list[ClusterIssue]:
    """Return the issues with `muted_until` set to the latest end time of the mutes that apply to each issue."""
    if not len(view.all(ALERT_MUTES)):
        return findings.issues
    return [
        replace(issue, muted_until=_muted_until(view, issue, findings.awaited_nodes.get(issue.key), now))
        for issue in findings.issues
    ]


def _muted_until(view: StoreView, issue: ClusterIssue, awaited: Node | None, now: float) -> float:
    targets = [(MuteKind.CLUSTER, "")]
    if issue.kind == "service":
        targets += [(MuteKind.STACK, issue.stack), (MuteKind.SERVICE, issue.name)]
    # Muting a node does not mute a failing control loop, which would fail on any leader.
    elif issue.kind == "node" and issue.condition != Condition.CONTROL_LOOP_FAILED:
        targets.append((MuteKind.NODE, issue.name))
    if awaited is not None:
        targets.append((MuteKind.NODE, awaited.name))
    mutes = filter(None, (view.get(ALERT_MUTES, mute_id(kind, name)) for kind, name in targets))
    # A service's name can be reused in another stack, where the author of the mute may have no permissions.
    ends = (mute.expires_at for mute in mutes if mute.kind is not MuteKind.SERVICE or mute.stack == issue.stack)
    return max((end for end in ends if end > now), default=0.0)


def alerts_in_queue(view: StoreView, receiver_id: str, recipient: str) -> list[Alert]:
    """Return the alerts that are queued for one recipient of a receiver."""
    return [alert for alert in view.find(ALERTS, "receiver_id", receiver_id) if alert.recipient == recipient]


def issues_for(
    receiver: AlertReceiver, due: Sequence[ClusterIssue], findings: DetectedIssues, alerts: Collection[Alert]
) -> Iterator[ClusterIssue]:
    """Yield the due issues that a receiver with these alerts should be told about.

    A service that waits for a node is left out if the receiver's alert about that node already covers the service.
    """
    wanted = [limited for issue in due if not issue.muted_until and (limited := _limit_to(receiver, issue, findings))]
    reported = {issue.key: issue for issue in (*wanted, *(alert.issue for alert in alerts if alert.is_firing))}
    return (issue for issue in wanted if not _is_covered(issue, findings.awaited_nodes.get(issue.key), reported))


def _limit_to(receiver: AlertReceiver, issue: ClusterIssue, findings: DetectedIssues) -> ClusterIssue | None:
    """Apply a receiver's severity and stack filters to an issue. Return None if the issue is filtered out."""
    if receiver.severities and issue.severity not in receiver.severities:
        return None
    if issue.condition in OUTAGE_CONDITIONS:
        services = [service for service in findings.outages[issue.object_id] if receiver.covers(service.stack)]
        return with_services(issue, services) if services or not receiver.stacks else None
    return issue if not receiver.stacks or (issue.kind == "service" and receiver.covers(issue.stack)) else None


def _is_covered(issue: ClusterIssue, awaited: Node | None, reported: Mapping[str, ClusterIssue]) -> bool:
    keys = () if awaited is None else (issue_key(condition, awaited.id) for condition in OUTAGE_CONDITIONS)
    outages = (reported[key] for key in keys if key in reported)
    return any(
        issue.name in outage.services and outage.severity in (Severity.CRITICAL, issue.severity) for outage in outages
    )
