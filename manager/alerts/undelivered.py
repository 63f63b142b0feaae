"""The issues of receivers whose messages cannot be delivered. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Owner, Undecided, new_issue
from swarmpy.manager.alerts.observations import DeliveryFailure, Observations
from swarmpy.manager.store.tables import ALERT_RECEIVERS, ALERTS
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.alerts.receivers import AlertReceiver

OVERDUE_S: Final = 60.0


def undelivered_issues(observed: Observations) -> Iterator[Finding]:
    """Yield an issue for each receiver with a message that was queued, or dropped, over a minute ago."""
    for receiver in observed.view.all(ALERT_RECEIVERS):
        failure = observed.delivery_errors.get(receiver.id, DeliveryFailure())
        queued = (alert for alert in observed.view.find(ALERTS, "receiver_id", receiver.id) if alert.queued_messages)
        times = [alert.ended_at if alert.is_start_sent else alert.started_at for alert in queued]
        if failure.dropped_at is not None:
            times.append(failure.dropped_at)
        if not times or observed.now - min(times) < OVERDUE_S:
            continue
        if failure.reason:
            yield _issue(receiver, failure.reason, min(times))
        else:  # a new leader has not tried to deliver yet, or the queued messages are being sent
            yield Undecided(receiver.id, Condition.ALERTS_UNDELIVERED)


def _issue(receiver: AlertReceiver, cause: str, since: float) -> ClusterIssue:
    found = IssueAdvice(
        cause,
        f"check with `swarmpy alert test {receiver.name}`. If its settings are wrong or a message was dropped, add "
        "another receiver, which gets all current problems, and remove this one",
    )
    owner, subject = Owner("receiver", receiver.id, receiver.name), f"alert receiver {receiver.name}"
    return new_issue(
        Condition.ALERTS_UNDELIVERED, owner, "does not get its messages", found, since=since, subject=subject
    )
