"""The issues of receivers whose messages cannot be delivered. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from swarmpy.manager.store.tables import ALERTS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.alerts.receivers import AlertReceiver

KIND: Final = "receiver"
OVERDUE_S: Final = 60.0


class DeliveryFailure(NamedTuple):
    """Why the last delivery to a receiver failed.

    `dropped_at` is the time of the first message dropped after the last successful delivery, or None if there is none.
    """

    reason: str = ""
    dropped_at: float | None = None


def undelivered_issue(
    view: StoreView, receiver: AlertReceiver, failure: DeliveryFailure, now: float
) -> ClusterIssue | None:
    """Return an issue if a message to a receiver has been queued for a minute, or was dropped over a minute ago."""
    queued = (alert for alert in view.find(ALERTS, "receiver_id", receiver.id) if alert.queued_messages)
    since = min((alert.ended_at if alert.is_start_sent else alert.started_at for alert in queued), default=now)
    if failure.dropped_at is not None:
        since = min(since, failure.dropped_at)
    if now - since < OVERDUE_S:
        return None
    return ClusterIssue(
        key=issue_key(Condition.ALERTS_UNDELIVERED, receiver.id),
        severity=Severity.WARNING.value,
        kind=KIND,
        object_id=receiver.id,
        name=receiver.name,
        summary=f"alert receiver {receiver.name} does not get its messages",
        cause=failure.reason,
        fix=f"check with `swarmpy alert test {receiver.name}`. If its settings are wrong or a message was dropped, add "
        "another receiver, which gets all current problems, and remove this one",
        since=since,
        condition=Condition.ALERTS_UNDELIVERED.value,
    )
